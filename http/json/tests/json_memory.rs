//! How much memory a conversion takes. It is alone in its process, because it counts all allocations.

use peak_alloc::PeakAlloc;
use prost_reflect::DescriptorPool;
use ucrpc_json::{Dialect, Layout, read, write};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

fn peak<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATOR.current_usage();
    ALLOCATOR.reset_peak_usage();
    (work(), ALLOCATOR.peak_usage() - before)
}

#[test]
fn many_small_items_take_little_more_than_their_json() {
    let schema = DescriptorPool::global().get_message_by_name("google.protobuf.EnumDescriptorProto").unwrap();
    // Each item has a name and a number.
    let message = b"\x12\x0a\x0a\x06abcdef\x10\x07".repeat(50_000);
    let (json, taken) = peak(|| write(&message, &schema, &[], (Dialect::Brpc, Layout::Line)).unwrap());
    println!("writing {} bytes took {taken}", json.len());
    // This allocator counts both blocks while a vector grows.
    assert!(taken < 3 * json.len() + 10_000, "{taken} bytes for {}", json.len());
    let (parsed, taken) = peak(|| read(&json, &schema, &[], Dialect::Brpc).unwrap());
    println!("reading them took {taken}");
    assert!(parsed == message && taken < 3 * json.len(), "{taken} bytes for {}", json.len());
}

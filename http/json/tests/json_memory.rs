//! How much memory a conversion takes. It is alone in its process, because it counts all allocations.

#[allow(dead_code, unreachable_pub, reason = "only its schema is used")]
#[path = "../../../fuzz/src/json.rs"]
mod checks;

use std::sync::Mutex;

use peak_alloc::PeakAlloc;
use prost_reflect::DescriptorPool;
use ucrpc_json::{Dialect, Layout, read, write};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// Each test holds this lock, so that it counts only its own allocations.
static ALONE: Mutex<()> = Mutex::new(());

fn peak<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATOR.current_usage();
    ALLOCATOR.reset_peak_usage();
    (work(), ALLOCATOR.peak_usage() - before)
}

#[test]
fn many_small_items_take_little_more_than_their_json() {
    let _alone = ALONE.lock();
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

#[test]
fn repeated_keys_and_many_faults_take_little_memory() {
    let _alone = ALONE.lock();
    let schema = &*checks::ALL;
    let key = "\u{10ffff}".repeat(2500);
    let repeated = format!(r#"{{"byName":[{{"key":"{key}"{}}}]}}"#, r#","value":{}"#.repeat(5000));
    // The error for each of these entries would quote the keys of three maps.
    let faults: String = (0..5000).map(|number| format!(r#""{number}":"no number","#)).collect();
    let faults = (0..3)
        .fold(format!(r#"{{"byId":{{{faults}"0":0}}}}"#), |inner, _| format!(r#"{{"byName":{{"{key}":{inner}}}}}"#));
    let replaced = format!(r#"{{"byName":{{{}"":{{}}}}}}"#, r#""":0,"#.repeat(5000));
    for json in [repeated, faults, replaced] {
        for dialect in [Dialect::Brpc, Dialect::Lenient] {
            let (_, taken) = peak(|| read(json.as_bytes(), schema, &[], dialect));
            assert!(taken < 10 * json.len(), "{taken} bytes for {}", json.len());
        }
    }
}

// The memory of devices, pinned memory, and copies.
//
// - A processor that touches a device's memory crashes.
// - A copy is only queued, unless it reads or writes host memory that is not pinned.
// - A forked child does not inherit the memory of cudaHostAlloc.
#include <dlfcn.h>
#include <sys/mman.h>

#include <cstring>
#include <map>

#include "runtime.h"

namespace standin {

// The values of cudaMemoryType, and the start of cudaPointerAttributes.
enum class Kind { PAGEABLE, PINNED, DEVICE };

struct Attributes {
    Kind kind;
    int device;
};

namespace {

// A multiple of every page size.
constexpr size_t ALIGNMENT = 64 << 10;

// The simulated RDMA card replaces memmove, to count the copies that processors make.
const auto uncounted_memmove = reinterpret_cast<decltype(&memmove)>(dlsym(dlopen("libc.so.6", RTLD_LAZY), "memmove"));

struct Allocation {
    size_t size;
    Attributes attributes;
};

char *map(size_t size, int protection, int flags) {
    return static_cast<char *>(mmap(nullptr, size, protection, flags | MAP_ANONYMOUS, -1, 0));
}

// torch gets addresses in the first range, whose bytes are at the same offset in the second. None is given out twice.
char *const addresses = map(MEMORY_BYTES, PROT_NONE, MAP_PRIVATE | MAP_NORESERVE);
char *const contents = map(MEMORY_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_NORESERVE);
size_t used_bytes;
auto &allocations = *new std::map<const char *, Allocation>;

Attributes attributes_of(const char *address) {
    std::lock_guard lock(mutex);
    if (auto next = allocations.upper_bound(address); next != allocations.begin()) {
        auto [start, allocation] = *std::prev(next);
        if (address < start + allocation.size) return allocation.attributes;
    }
    return {Kind::PAGEABLE, 0};
}

Allocation forget(const char *address) {
    std::lock_guard lock(mutex);
    return allocations.extract(address).mapped();
}

}  // namespace

char *bytes_at(const void *address) {
    char *given = static_cast<char *>(const_cast<void *>(address));
    size_t offset = given - addresses;
    return offset < MEMORY_BYTES ? contents + offset : given;
}

extern "C" {

Status cudaPointerGetAttributes(Attributes *out, const char *address) {
    *out = attributes_of(address);
    return SUCCESS;
}

// The memory of devices

Status cudaMemGetInfo(size_t *free, size_t *total) {
    std::lock_guard lock(mutex);
    use_device();
    *free = MEMORY_BYTES - used_bytes;
    *total = MEMORY_BYTES;
    return SUCCESS;
}

Status cudaMalloc(char **out, size_t size) {
    std::lock_guard lock(mutex);
    if (capture_restricts_thread()) return invalidate_capture();
    if (size > MEMORY_BYTES - used_bytes) return fail(OUT_OF_MEMORY);

    *out = addresses + used_bytes;
    used_bytes += (size + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
    allocations[*out] = {size, {Kind::DEVICE, use_device()}};
    return SUCCESS;
}

Status cudaFree(char *address) {
    if (capture_restricts_thread()) return invalidate_capture();
    use_device();
    if (!address) return SUCCESS;

    Allocation freed = forget(address);
    wait_for_device(freed.attributes.device);
    madvise(bytes_at(address), freed.size, MADV_DONTNEED);
    return SUCCESS;
}

// Pinned memory

Status cudaHostAlloc(char **out, size_t size) {
    std::lock_guard lock(mutex);
    if (capture_restricts_thread()) return invalidate_capture();
    *out = map(size, PROT_READ | PROT_WRITE, MAP_SHARED);
    if (*out == MAP_FAILED) return fail(OUT_OF_MEMORY);

    madvise(*out, size, MADV_DONTFORK);
    allocations[*out] = {size, {Kind::PINNED, use_device()}};
    return SUCCESS;
}

Status cudaHostRegister(char *address, size_t size) {
    std::lock_guard lock(mutex);
    allocations[address] = {size, {Kind::PINNED, use_device()}};
    return SUCCESS;
}

Status cudaHostUnregister(char *address) {
    forget(address);
    return SUCCESS;
}

Status cudaFreeHost(char *address) {
    if (address) munmap(address, forget(address).size);
    return SUCCESS;
}

// Copies

Status cudaMemcpyAsync(char *to, const char *from, size_t size, int /* direction */, Stream *stream) {
    enqueue(stream, [=] { uncounted_memmove(bytes_at(to), bytes_at(from), size); });
    if (attributes_of(to).kind == Kind::PAGEABLE || attributes_of(from).kind == Kind::PAGEABLE) {
        cuda_counts.pageable_bytes += size;
        wait_for_stream(stream);
    }
    return SUCCESS;
}

Status cudaMemsetAsync(char *to, int byte, size_t size, Stream *stream) {
    enqueue(stream, [=] { memset(bytes_at(to), byte, size); });
    return SUCCESS;
}

}  // extern "C"
}  // namespace standin

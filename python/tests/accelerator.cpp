// Two devices for CPU torch, which are as unforgiving as CUDA's rules allow. `accelerator.py` loads them.
//
// - A processor that touches their memory crashes.
// - A stream runs nothing until somebody waits for it, so a missing wait always gives old bytes.
// - Queued work keeps no tensor alive, and freed memory is given out again at once.
//
// Only copies and `fill_` are queued. torch runs all other operations on the host, between blocking copies.
#include <ATen/EmptyTensor.h>
#include <ATen/detail/PrivateUse1HooksInterface.h>
#include <ATen/native/CPUFallback.h>
#include <ATen/ops/_reshape_alias_native.h>
#include <ATen/ops/as_strided_native.h>
#include <ATen/ops/from_blob.h>
#include <ATen/ops/view_native.h>
#include <c10/core/DeviceGuard.h>
#include <sys/mman.h>

#include <condition_variable>
#include <deque>
#include <map>

namespace {
using namespace at;
using std::optional;

constexpr auto KIND = DeviceType::PrivateUse1;
constexpr DeviceIndex DEVICES = 2;

// Streams and events

struct Queue {
    std::deque<std::function<void()>> work;
    size_t queued = 0;
    size_t done = 0;
    // Work with this number and later work cannot run.
    size_t held_from = SIZE_MAX;
};

// An event: the end of the first `count` items of a queue.
struct Mark {
    Queue *queue;
    size_t count;
};

// Threads may still use these while the process exits, so they are never destroyed.
auto &mutex = *new std::mutex;
auto &released = *new std::condition_variable;
auto &queues = *new std::map<std::pair<DeviceIndex, StreamId>, Queue>;

std::atomic<StreamId> last_stream;
thread_local DeviceIndex current_device;
thread_local StreamId current_streams[DEVICES];

DeviceIndex index_of(Device device) { return device.has_index() ? device.index() : current_device; }
Stream stream_of(Device device, StreamId id) { return Stream(Stream::UNSAFE, Device(KIND, index_of(device)), id); }
Stream current_stream(Device device) { return stream_of(device, current_streams[index_of(device)]); }

Mark enqueue(Stream stream, std::function<void()> work = [] {}) {
    std::lock_guard lock(mutex);
    Queue &queue = queues[{stream.device_index(), stream.id()}];
    queue.work.push_back(std::move(work));
    return {&queue, ++queue.queued};
}

// Runs one item, unless the queue is held. The caller has the mutex.
bool advance(Queue &queue) {
    if (queue.done >= queue.held_from) return false;
    queue.work.front()();
    queue.work.pop_front();
    queue.done++;
    return true;
}

void wait_for(Mark mark) {
    std::unique_lock lock(mutex);
    while (mark.queue->done < mark.count) {
        if (!advance(*mark.queue)) released.wait(lock);
    }
}

struct Guard final : c10::impl::DeviceGuardImplInterface {
    DeviceType type() const override { return KIND; }
    DeviceIndex deviceCount() const noexcept override { return DEVICES; }
    Device getDevice() const override { return {KIND, current_device}; }
    Device exchangeDevice(Device to) const override { return {KIND, std::exchange(current_device, index_of(to))}; }
    void setDevice(Device to) const override { current_device = index_of(to); }
    void uncheckedSetDevice(Device to) const noexcept override { current_device = index_of(to); }

    Stream getStream(Device on) const override { return current_stream(on); }
    Stream getDefaultStream(Device on) const override { return stream_of(on, 0); }
    Stream getNewStream(Device on, int) const override { return stream_of(on, ++last_stream); }
    Stream exchangeStream(Stream to) const override {
        return stream_of(to.device(), std::exchange(current_streams[to.device_index()], to.id()));
    }

    void record(void **event, const Stream &on, DeviceIndex, c10::EventFlag) const override {
        delete static_cast<Mark *>(std::exchange(*event, new Mark(enqueue(on))));
    }
    void destroyEvent(void *event, DeviceIndex) const noexcept override { delete static_cast<Mark *>(event); }

    bool queryEvent(void *event) const override {
        std::lock_guard lock(mutex);
        auto [queue, count] = *static_cast<Mark *>(event);
        while (queue->done < count && advance(*queue)) continue;
        return queue->done >= count;
    }

    bool queryStream(const Stream &stream) const override {
        std::lock_guard lock(mutex);
        Queue &queue = queues[{stream.device_index(), stream.id()}];
        return queue.done == queue.queued;
    }

    // The host waits in place of the stream.
    void block(void *event, const Stream &) const override { synchronizeEvent(event); }
    void synchronizeEvent(void *event) const override { wait_for(*static_cast<Mark *>(event)); }
    void synchronizeStream(const Stream &stream) const override { wait_for(enqueue(stream)); }
    void synchronizeDevice(DeviceIndex index) const override {
        for (StreamId id = last_stream; id >= 0; id--) synchronizeStream(stream_of({KIND, index}, id));
    }
};
C10_REGISTER_GUARD_IMPL(PrivateUse1, Guard);

// Memory

constexpr size_t ARENA = size_t(16) << 30;

char *map_arena(int protection) {
    void *start = mmap(nullptr, ARENA, protection, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    TORCH_CHECK(start != MAP_FAILED, "no address space for the test device");
    return static_cast<char *>(start);
}

// As in torch's own allocator, a freed block is reused on its stream, whatever other streams still do with it.
struct Arena final : Allocator {
    using Key = std::tuple<Arena *, DeviceIndex, StreamId, size_t>;
    using Block = std::pair<Key, void *>;
    static inline auto &spare = *new std::multimap<Key, void *>;
    static inline auto &spare_mutex = *new std::mutex;

    const bool is_host;
    char *const start = map_arena(is_host ? PROT_READ | PROT_WRITE : PROT_NONE);
    size_t used = 0;

    explicit Arena(bool is_host) : is_host(is_host) {}

    bool contains(const void *address) const { return uintptr_t(address) - uintptr_t(start) < ARENA; }

    DataPtr allocate(size_t len) override {
        std::lock_guard lock(spare_mutex);
        size_t rounded = (len + 4095) & ~size_t(4095);
        Key key{this, current_device, current_streams[current_device], rounded};
        void *address = start + used;
        if (auto found = spare.extract(key)) {
            address = found.mapped();
        } else {
            TORCH_CHECK(rounded <= ARENA - used, "the test device is out of memory");
            used += rounded;
        }
        return {address, new Block{key, address}, give_back, is_host ? Device(kCPU) : Device(KIND, current_device)};
    }

    static void give_back(void *block) {
        std::lock_guard lock(spare_mutex);
        spare.insert(*std::unique_ptr<Block>(static_cast<Block *>(block)));
    }

    void copy_data(void *, const void *, size_t) const override { TORCH_CHECK(false, "not supported"); }
};

Arena on_device(false);
Arena pinned(true);
// The bytes that the addresses of `on_device` stand for.
char *const hidden = map_arena(PROT_READ | PROT_WRITE);
std::atomic<size_t> pageable_bytes;
REGISTER_ALLOCATOR(KIND, &on_device);

// The one range that the program has pinned itself.
std::atomic<uintptr_t> registered_start, registered_len;

bool is_pinned_at(const void *address) {
    return pinned.contains(address) || uintptr_t(address) - registered_start < registered_len;
}

struct Hooks final : PrivateUse1HooksInterface {
    bool isBuilt() const override { return true; }
    bool isAvailable() const override { return true; }
    bool hasPrimaryContext(DeviceIndex) const override { return true; }
    bool isPinnedPtr(const void *address) const override { return is_pinned_at(address); }
    Allocator *getPinnedMemoryAllocator() const override { return &pinned; }
};

// Operations

const DispatchKeySet KEYS(DispatchKey::PrivateUse1);

Tensor make(IntArrayRef shape, optional<ScalarType> dtype, optional<Layout>, optional<Device> on, optional<bool>,
            optional<MemoryFormat> format) {
    c10::DeviceGuard guard(*on);
    return at::detail::empty_generic(shape, &on_device, KEYS, dtype_or_default(dtype), format);
}

Tensor make_strided(IntArrayRef shape, IntArrayRef strides, optional<ScalarType> dtype, optional<Layout>,
                    optional<Device> on, optional<bool>) {
    c10::DeviceGuard guard(*on);
    return at::detail::empty_strided_generic(shape, strides, &on_device, KEYS, dtype_or_default(dtype));
}

// Returns a function that makes a host's tensor over the bytes, without owning them.
auto borrow(const Tensor &tensor) {
    char *bytes = static_cast<char *>(tensor.data_ptr());
    if (!tensor.is_cpu()) bytes = hidden + (bytes - on_device.start);
    return [bytes, shape = tensor.sizes().vec(), strides = tensor.strides().vec(), dtype = tensor.scalar_type()] {
        return from_blob(bytes, shape, strides, TensorOptions(dtype));
    };
}

Tensor &queue_fill(Tensor &tensor, const Scalar &value) {
    if (tensor.numel() > 0) enqueue(current_stream(tensor.device()), [to = borrow(tensor), value] { to().fill_(value); });
    return tensor;
}

Tensor queue_copy(const Tensor &from, const Tensor &to, bool non_blocking) {
    if (to.numel() == 0) return to;
    if (!from.is_cpu() && !to.is_cpu() && from.device() != to.device()) return queue_copy(from.cpu(), to, false);

    Stream stream = current_stream(to.is_cpu() ? from.device() : to.device());
    Mark end = enqueue(stream, [from = borrow(from), to = borrow(to)] { to().copy_(from()); });
    if (!from.is_cpu() && !to.is_cpu()) return to;

    bool is_pinned = is_pinned_at((to.is_cpu() ? to : from).data_ptr());
    if (!is_pinned) pageable_bytes += to.nbytes();
    if (!is_pinned || !non_blocking) wait_for(end);
    return to;
}

Tensor copy_result(const Tensor &from, const Tensor &to) {
    if (to.sizes() != from.sizes()) to.set_data(to.new_empty(from.sizes()));
    return queue_copy(from, to, false);
}

void on_host(const c10::OperatorHandle &op, torch::jit::Stack *stack) { native::cpu_fallback(op, stack); }

TORCH_LIBRARY_IMPL(aten, PrivateUse1, library) {
    RegisterPrivateUse1HooksInterface(new Hooks);
    library.impl("empty.memory_format", make);
    library.impl("empty_strided", make_strided);
    library.impl("as_strided", native::as_strided_tensorimpl);
    library.impl("view", native::view);
    library.impl("_reshape_alias", native::_reshape_alias);
    library.impl("fill_.Scalar", queue_fill);
    library.impl("_copy_from", queue_copy);
    library.impl("_copy_from_and_resize", copy_result);
}

TORCH_LIBRARY_IMPL(_, PrivateUse1, library) { library.fallback(torch::CppFunction::makeFromBoxedFunction<&on_host>()); }
}  // namespace

// Stands for a kernel that runs until the next call for this stream.
extern "C" void hold_stream(int device, int stream, bool is_held) {
    std::lock_guard lock(mutex);
    Queue &queue = queues[{device, stream}];
    queue.held_from = is_held ? queue.queued : SIZE_MAX;
    released.notify_all();
}

// Stands for `cudaHostRegister`, and with a length of 0 for `cudaHostUnregister`.
extern "C" void register_range(uintptr_t start, size_t len) {
    registered_start = start;
    registered_len = len;
}

// The bytes that a real driver would have copied with a processor, because their host memory was not pinned.
extern "C" size_t count_pageable_bytes() { return pageable_bytes; }

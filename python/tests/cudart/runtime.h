// A stand-in for CUDA's runtime library, on which torch's unchanged build for CUDA runs without a GPU. torch's allocators,
// device guards and pools of streams are then the real ones. `install.py` builds it.
//
// It has two devices, and follows our reading of CUDA's rules, which nobody has compared with a real driver. Each source
// file begins with its rules. It needs none of NVIDIA's headers, and its functions leave out trailing parameters that they
// do not use. A function or a kernel that it lacks prints its name and fails.
#pragma once

#include <atomic>
#include <chrono>
#include <functional>
#include <mutex>

// `accelerator.py` declares the same fields.
struct Counts {
    // A bit for each device that has a context.
    std::atomic<long> contexts;
    // Calls of cudaDeviceSynchronize.
    std::atomic<long> device_waits;
    // Threads that wait for a device now, and those of them that a real driver would keep on a core.
    std::atomic<long> waiting;
    std::atomic<long> spinning;
    // Bytes that a real driver would have copied with a processor.
    std::atomic<long> pageable_bytes;
};
extern "C" Counts cuda_counts;

namespace standin {

// The values of cudaError_t.
enum Status {
    SUCCESS = 0,
    OUT_OF_MEMORY = 2,
    INVALID_DEVICE = 101,
    NOT_READY = 600,
    NOT_SUPPORTED = 801,
    FORBIDDEN_IN_CAPTURE = 900,
    CAPTURE_INVALIDATED = 901,
};

constexpr int DEVICES = 2;
// Of all devices together.
constexpr size_t MEMORY_BYTES = size_t(64) << 30;

// Guards all shared state. Threads may use that state while the process exits, so it is never destroyed.
inline auto &mutex = *new std::recursive_mutex;

// devices.cpp

// Returns the thread's current device, which has a context from now on.
int use_device();
// Returns the status, and keeps it for cudaGetLastError.
Status fail(Status status);
// For a handle that torch only passes back, or compares with null.
void *opaque_handle();

// streams.cpp

struct Stream;
void enqueue(Stream *stream, std::function<void()> work);
void keep_busy(Stream *stream, std::chrono::nanoseconds time);
void wait_for_stream(Stream *stream);
void wait_for_device(int device);

// memory.cpp

// Where a processor finds the bytes at an address of a device or of the host.
char *bytes_at(const void *address);

// graphs.cpp

// Returns null if no graph is being captured.
Stream *capturing_stream();
// Whether a capture forbids this thread to wait or to allocate.
bool capture_restricts_thread();
Status invalidate_capture();

}  // namespace standin

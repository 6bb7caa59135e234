// Devices, their contexts, and errors.
//
// - Each thread begins with device 0 as its current one.
// - cudaSetDevice makes that device's context, as it does since CUDA 12. So does any work while the device is current.
#include <dlfcn.h>

#include <cstdio>
#include <cstring>
#include <utility>

#include "runtime.h"

Counts cuda_counts;

namespace standin {
namespace {

constexpr int VERSION = 13020;

thread_local int current_device;
thread_local Status last_error;

bool has_context(int device) { return cuda_counts.contexts >> device & 1; }

// The start of cudaDeviceProp. Its later fields differ between CUDA 12 and 13.
struct Properties {
    char name[256];
    char identifiers[32];
    size_t memory_bytes;
    size_t shared_bytes_per_block;
    int registers_per_block;
    int warp_size;
    size_t pitch;
    int threads_per_block;
    int unused[9];
    int major;
    int minor;
    size_t texture_alignments[2];
    int multiprocessors_in_cuda_13;
    int multiprocessors_in_cuda_12;
};

template <typename T>
Status answer(T *out, T value) {
    *out = value;
    return SUCCESS;
}

}  // namespace

int use_device() {
    cuda_counts.contexts |= 1 << current_device;
    return current_device;
}

Status fail(Status status) { return last_error = status; }
void *opaque_handle() { return &cuda_counts; }

extern "C" {

// Errors

// `install.py` lets all functions that are not defined here call this.
Status standin_lacks(const char *name) {
    fprintf(stderr, "the stand-in for CUDA lacks %s\n", name);
    return NOT_SUPPORTED;
}

Status cudaGetLastError() { return std::exchange(last_error, SUCCESS); }
Status cudaPeekAtLastError() { return last_error; }

const char *cudaGetErrorString(Status status) {
    switch (status) {
        case OUT_OF_MEMORY: return "out of memory";
        case INVALID_DEVICE: return "no such device";
        case FORBIDDEN_IN_CAPTURE: return "not permitted during a capture";
        case CAPTURE_INVALIDATED: return "the capture was invalidated";
        default: return "not supported by the stand-in";
    }
}

const char *cudaGetErrorName(Status status) { return cudaGetErrorString(status); }

// The driver

Status cudaDriverGetVersion(int *out) { return answer(out, VERSION); }
Status cudaRuntimeGetVersion(int *out) { return answer(out, VERSION); }

// This driver has no log, so it never calls back.
Status cuLogsRegisterCallback(void * /* callback */, void * /* data */, void **handle) {
    return handle ? answer(handle, opaque_handle()) : SUCCESS;
}

Status cuLogsUnregisterCallback() { return SUCCESS; }

// torch looks up many functions that it never calls, so every lookup succeeds.
Status cudaGetDriverEntryPoint(const char *name, void **out, long /* flags */, Status *result) {
    auto missing = +[] { return standin_lacks("a function of the driver"); };
    void *found = dlsym(dlopen("libstandin.so", RTLD_LAZY | RTLD_NOLOAD), name);
    if (result) *result = SUCCESS;
    return answer(out, found ? found : reinterpret_cast<void *>(missing));
}

Status cudaGetDriverEntryPointByVersion(const char *name, void **out, unsigned /* version */, long flags, Status *result) {
    return cudaGetDriverEntryPoint(name, out, flags, result);
}

// Contexts

Status cudaGetDeviceCount(int *out) { return answer(out, DEVICES); }
Status cudaGetDevice(int *out) { return answer(out, current_device); }

Status cudaSetDevice(int device) {
    if (device < 0 || device >= DEVICES) return fail(INVALID_DEVICE);
    current_device = device;
    use_device();
    return SUCCESS;
}

Status cuDevicePrimaryCtxGetState(int device, unsigned * /* flags */, int *is_active) {
    return answer<int>(is_active, has_context(device));
}

Status cuCtxGetCurrent(void **out) { return answer(out, has_context(current_device) ? opaque_handle() : nullptr); }

// Properties

Status cudaGetDeviceProperties(Properties *out) {
    *out = {};
    strcpy(out->name, "stand-in");
    out->memory_bytes = MEMORY_BYTES;
    out->warp_size = 32;
    out->threads_per_block = 1024;
    out->major = 8;
    out->multiprocessors_in_cuda_12 = out->multiprocessors_in_cuda_13 = 100;
    return SUCCESS;
}

Status cudaGetDeviceProperties_v2(Properties *out) { return cudaGetDeviceProperties(out); }
Status cudaDeviceGetAttribute(int *out) { return answer(out, 0); }
Status cudaDeviceCanAccessPeer(int *out) { return answer(out, 0); }

Status cudaDeviceGetStreamPriorityRange(int *lowest, int *highest) {
    *lowest = 0;
    *highest = -5;
    return SUCCESS;
}

}  // extern "C"
}  // namespace standin

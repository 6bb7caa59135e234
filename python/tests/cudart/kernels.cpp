// The few kernels of torch that the tests need, recognized by their mangled names:
//
// - `fill_` of a contiguous tensor,
// - the product of a contiguous tensor of float32 and a number,
// - copies within one dtype, and from float32 to bfloat16,
// - `torch.cuda._sleep`, whose cycle is a nanosecond here.
//
// Their arguments are those of torch's ATen/native/cuda/CUDALoops.cuh, so a new version of torch may need a change here.
#include <cmath>
#include <cstdint>
#include <cstdio>
#include <cstring>
#include <string>
#include <unordered_map>

#include "runtime.h"

namespace standin {

struct Dim3 {
    unsigned x, y, z;
};

namespace {

using std::string_view;

auto &names = *new std::unordered_map<const void *, const char *>;
thread_local Stream *configured_stream;

// In a mangled name, these precede the type of the elements.
constexpr string_view FILL_FUNCTOR = "FillFunctorI";
constexpr string_view INNER_LAMBDA = "clEvEUl";

bool has(string_view text, string_view part) { return text.find(part) != text.npos; }

// The size of the mangled type that follows the last `marker`.
size_t size_after(string_view name, string_view marker) {
    string_view type = name.substr(name.rfind(marker) + marker.size());
    string_view letter = type.substr(0, 1);
    if (has("abh", letter)) return 1;
    if (has("st", letter)) return 2;
    if (has("ijf", letter)) return 4;
    if (has("lmd", letter)) return 8;

    string_view class_name = type.substr(0, type.find('E'));
    if (has(class_name, "Float8")) return 1;
    if (has(class_name, "complexId")) return 16;
    if (has(class_name, "complexIf")) return 8;
    // What remains is Half, its complex numbers, and BFloat16.
    return has(class_name, "complexI") ? 4 : 2;
}

template <typename T>
T argument(void **arguments, int index) {
    return *static_cast<T *>(arguments[index]);
}

template <typename T>
struct Pair {
    T to, from;
};

// What a kernel for strided tensors captures: an OffsetCalculator, whose first dimension is the fastest, and the tensors.
struct Layout {
    static constexpr int MAX_DIMENSIONS = 25;

    int dimensions;
    struct {
        unsigned size, magic, shift;
    } dividers[MAX_DIMENSIONS];
    Pair<unsigned> strides[MAX_DIMENSIONS];
    Pair<char *> data;

    Pair<char *> element(size_t index) const {
        Pair<char *> at = {bytes_at(data.to), bytes_at(data.from)};
        for (int dimension = 0; dimension < dimensions; dimension++) {
            size_t position = index % dividers[dimension].size;
            index /= dividers[dimension].size;
            at.to += position * strides[dimension].to;
            at.from += position * strides[dimension].from;
        }
        return at;
    }
};

void fill(char *to, size_t count, const std::string &value) {
    size_t size = count * value.size();
    memmove(to, value.data(), value.size());
    for (size_t filled = value.size(); filled < size; filled *= 2) memmove(to + filled, to, std::min(filled, size - filled));
}

// Ties go to the even neighbour.
void round_to_bfloat16(Pair<char *> element) {
    constexpr uint16_t NOT_A_NUMBER = 0x7fff;
    float value;
    uint32_t bits;
    memcpy(&value, element.from, sizeof value);
    memcpy(&bits, element.from, sizeof bits);
    uint16_t rounded = std::isnan(value) ? NOT_A_NUMBER : (bits + 0x7fff + (bits >> 16 & 1)) >> 16;
    memcpy(element.to, &rounded, sizeof rounded);
}

// Returns nothing for an unknown kernel. One for contiguous tensors takes a count, a functor and the tensors' addresses,
// and one for strided tensors takes a count and a Layout.
std::function<void()> elementwise_work(string_view name, void **arguments) {
    if (!has(name, "elementwise_kernel")) return {};
    bool is_contiguous = has(name, "vectorized_elementwise_kernel") || has(name, "unrolled_elementwise_kernel");
    bool is_strided = has(name, "gpu_kernel_impl_nocast");
    auto count = argument<unsigned>(arguments, 0);

    if (is_contiguous && has(name, FILL_FUNCTOR)) {
        std::string value(static_cast<char *>(arguments[1]), size_after(name, FILL_FUNCTOR));
        return [=, to = argument<char *>(arguments, 2)] { fill(bytes_at(to), count, value); };
    }

    if (is_contiguous && has(name, "AUnaryFunctorIfffNS0_15binary_internal10MulFunctorIf")) {
        // The functor has an empty member, and then the number.
        return [=, factor = argument<Pair<float>>(arguments, 1).from, data = argument<Pair<char *>>(arguments, 2)] {
            auto *to = reinterpret_cast<float *>(bytes_at(data.to)), *from = reinterpret_cast<float *>(bytes_at(data.from));
            for (size_t index = 0; index < count; index++) to[index] = from[index] * factor;
        };
    }

    bool copies_float8 = has(name, "float8_copy_kernel") && has(name, "Float8_");
    if (is_strided && (copies_float8 || has(name, "direct_copy_kernel"))) {
        return [=, layout = argument<Layout>(arguments, 1), size = copies_float8 ? 1 : size_after(name, INNER_LAMBDA)] {
            for (size_t index = 0; index < count; index++) {
                auto [to, from] = layout.element(index);
                memmove(to, from, size);
            }
        };
    }

    bool is_cast = has(name, "bfloat16_copy_kernel") || has(name, "converting_copy_kernel_cudaIfN3c108BFloat16E");
    if ((is_contiguous || is_strided) && is_cast) {
        Layout layout = is_strided ? argument<Layout>(arguments, 1)
                                   : Layout{1, {{count, 0, 0}}, {{2, 4}}, argument<Pair<char *>>(arguments, 2)};
        return [=] {
            for (size_t index = 0; index < count; index++) round_to_bfloat16(layout.element(index));
        };
    }
    return {};
}

}  // namespace

extern "C" {

Status cudaLaunchKernel(const void *kernel, Dim3, Dim3, void **arguments, size_t, Stream *stream) {
    std::lock_guard lock(mutex);
    const char *name = names.at(kernel);
    if (has(name, "spin_kernel")) {
        keep_busy(stream, std::chrono::nanoseconds(argument<int64_t>(arguments, 0)));
    } else if (auto work = elementwise_work(name, arguments)) {
        enqueue(stream, work);
    } else {
        fprintf(stderr, "the stand-in for CUDA lacks the kernel %.400s\n", name);
        return fail(NOT_SUPPORTED);
    }
    return SUCCESS;
}

// What nvcc's code calls when a library is loaded

void *__cudaRegisterFatBinary() { return opaque_handle(); }
void __cudaRegisterFatBinaryEnd() {}
void __cudaUnregisterFatBinary() {}
void __cudaRegisterVar() {}

void __cudaRegisterFunction(void * /* binary */, const void *kernel, char *, const char *name) {
    std::lock_guard lock(mutex);
    names[kernel] = name;
}

// What it calls for a launch

Status __cudaPushCallConfiguration(Dim3, Dim3, size_t, Stream *stream) {
    configured_stream = stream;
    return SUCCESS;
}

Status __cudaPopCallConfiguration(Dim3 *, Dim3 *, size_t *, Stream **stream) {
    *stream = configured_stream;
    return SUCCESS;
}

Status __cudaGetKernel(const void **out, const void *kernel) {
    *out = kernel;
    return SUCCESS;
}

Status __cudaLaunchKernel(const void *kernel, Dim3 grid, Dim3 block, void **arguments, size_t shared, Stream *stream) {
    return cudaLaunchKernel(kernel, grid, block, arguments, shared, stream);
}

}  // extern "C"
}  // namespace standin

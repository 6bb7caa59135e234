// The capture of one graph at a time. Its work is dropped, so the graph cannot be replayed.
//
// - A wait for the capturing stream or for its whole device fails, and invalidates the capture.
// - So do all other waits and allocations of the capturing thread, and in the global mode those of every thread.
// - The relaxed mode, of the capture or of a thread, lifts that second rule.
#include <thread>
#include <utility>

#include "runtime.h"

namespace standin {

// The values of cudaStreamCaptureMode and cudaStreamCaptureStatus.
enum class Mode { GLOBAL, THREAD_LOCAL, RELAXED };
enum class State { NONE, ACTIVE, INVALIDATED };

namespace {

struct Capture {
    Stream *stream;
    Mode mode;
    State state;
    std::thread::id thread;
};

Capture capture;
thread_local Mode thread_mode = Mode::GLOBAL;

}  // namespace

Stream *capturing_stream() {
    std::lock_guard lock(mutex);
    return capture.stream;
}

bool capture_restricts_thread() {
    std::lock_guard lock(mutex);
    if (!capture.stream || capture.mode == Mode::RELAXED || thread_mode == Mode::RELAXED) return false;
    return capture.thread == std::this_thread::get_id() || (capture.mode == Mode::GLOBAL && thread_mode == Mode::GLOBAL);
}

Status invalidate_capture() {
    std::lock_guard lock(mutex);
    capture.state = State::INVALIDATED;
    return fail(FORBIDDEN_IN_CAPTURE);
}

extern "C" {

Status cudaThreadExchangeStreamCaptureMode(Mode *mode) {
    std::swap(*mode, thread_mode);
    return SUCCESS;
}

Status cudaStreamBeginCapture(Stream *stream, Mode mode) {
    std::lock_guard lock(mutex);
    capture = {stream, mode, State::ACTIVE, std::this_thread::get_id()};
    return SUCCESS;
}

Status cudaStreamEndCapture(Stream *, void **graph) {
    std::lock_guard lock(mutex);
    *graph = opaque_handle();
    return std::exchange(capture, {}).state == State::ACTIVE ? SUCCESS : fail(CAPTURE_INVALIDATED);
}

Status cudaStreamIsCapturing(Stream *stream, State *out) {
    std::lock_guard lock(mutex);
    *out = stream && stream == capture.stream ? capture.state : State::NONE;
    return SUCCESS;
}

Status cudaStreamGetCaptureInfo(Stream *stream, State *out, long *id, void **graph) {
    if (id) *id = 1;
    if (graph) *graph = opaque_handle();
    return cudaStreamIsCapturing(stream, out);
}

Status cudaStreamGetCaptureInfo_v2(Stream *stream, State *out, long *id, void **graph) {
    return cudaStreamGetCaptureInfo(stream, out, id, graph);
}

// torch warns about a graph without nodes.
Status cudaGraphGetNodes(void * /* graph */, void * /* nodes */, size_t *count) {
    *count = 1;
    return SUCCESS;
}

Status cudaGraphInstantiateWithFlags(void **out) {
    *out = opaque_handle();
    return SUCCESS;
}

Status cudaGraphDestroy() { return SUCCESS; }
Status cudaGraphExecDestroy() { return SUCCESS; }

}  // extern "C"
}  // namespace standin

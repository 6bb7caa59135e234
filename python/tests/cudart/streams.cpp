// Streams, events and waits.
//
// - A stream runs nothing until somebody waits for it or queries it, so a missing wait always gives old bytes.
// - No stream waits for the default stream, because torch makes all of its streams non-blocking.
// - A wait spins, unless it is for an event that was made to block. Here all waits sleep, and are only counted.
#include <deque>
#include <thread>
#include <vector>

#include "runtime.h"

namespace standin {

using Clock = std::chrono::steady_clock;
// Returns false if it cannot end yet.
using Work = std::function<bool()>;

struct Stream {
    int device;
    std::deque<Work> pending = {};
    size_t done = 0;
    Clock::time_point busy_until = {};
    bool is_held = false;
};

// The end of the first `count` items of a stream.
struct Mark {
    Stream *stream = nullptr;
    size_t count = 0;
};

enum class Wait { SPINS, BLOCKS };

struct Event {
    Wait wait;
    Mark mark = {};
};

namespace {

constexpr unsigned EVENT_BLOCKING_SYNC = 1;
// Null, cudaStreamLegacy and cudaStreamPerThread all mean the default stream of the current device here.
constexpr size_t LAST_DEFAULT_HANDLE = 2;

// It begins with the default stream of each device.
auto &streams = *new std::vector{new Stream{0}, new Stream{1}};

Stream *resolve(Stream *handle) {
    std::lock_guard lock(mutex);
    return reinterpret_cast<size_t>(handle) > LAST_DEFAULT_HANDLE ? handle : streams[use_device()];
}

void push(Stream *handle, Work work) {
    std::lock_guard lock(mutex);
    Stream *stream = resolve(handle);
    if (stream != capturing_stream()) stream->pending.push_back(std::move(work));
}

Mark end_of(Stream *handle) {
    std::lock_guard lock(mutex);
    Stream *stream = resolve(handle);
    return {stream, stream->done + stream->pending.size()};
}

// Runs as much of the work before the mark as it can, and returns whether that was all.
bool advance_to(Mark mark) {
    std::lock_guard lock(mutex);
    while (mark.stream && mark.stream->done < mark.count) {
        if (!mark.stream->pending.front()()) return false;
        mark.stream->pending.pop_front();
        mark.stream->done++;
    }
    return true;
}

void wait_for(Mark mark, Wait wait) {
    if (advance_to(mark)) return;

    cuda_counts.spinning += wait == Wait::SPINS;
    cuda_counts.waiting++;
    while (!advance_to(mark)) std::this_thread::sleep_for(std::chrono::milliseconds(3));
    cuda_counts.spinning -= wait == Wait::SPINS;
    cuda_counts.waiting--;
}

Status query(Mark mark) {
    if (capture_restricts_thread()) return invalidate_capture();
    return advance_to(mark) ? SUCCESS : fail(NOT_READY);
}

}  // namespace

void enqueue(Stream *stream, std::function<void()> work) {
    push(stream, [work = std::move(work)] {
        work();
        return true;
    });
}

void keep_busy(Stream *handle, std::chrono::nanoseconds time) {
    std::lock_guard lock(mutex);
    Stream *stream = resolve(handle);
    stream->busy_until = std::max(stream->busy_until, Clock::now()) + time;
    push(stream, [end = stream->busy_until] { return Clock::now() >= end; });
}

void wait_for_stream(Stream *stream) { wait_for(end_of(stream), Wait::SPINS); }

void wait_for_device(int device) {
    std::vector<Mark> ends;
    {
        std::lock_guard lock(mutex);
        for (Stream *stream : streams) {
            if (stream->device == device) ends.push_back(end_of(stream));
        }
    }
    for (Mark end : ends) wait_for(end, Wait::SPINS);
}

extern "C" {

// For tests: begins or ends a kernel that runs as long as they like. Null is the device's default stream.
void hold_stream(int device, Stream *handle, bool is_held) {
    std::lock_guard lock(mutex);
    Stream *stream = handle ? handle : streams[device];
    stream->is_held = is_held;
    if (is_held) {
        push(stream, [stream] { return !stream->is_held; });
    } else {
        // Otherwise the next such kernel would revive this one.
        advance_to(end_of(stream));
    }
}

Status cudaDeviceSynchronize() {
    int device = use_device();
    if (Stream *capturing = capturing_stream(); capturing && capturing->device == device) return invalidate_capture();
    cuda_counts.device_waits++;
    wait_for_device(device);
    return SUCCESS;
}

// Streams

Status cudaStreamCreateWithFlags(Stream **out) {
    std::lock_guard lock(mutex);
    *out = streams.emplace_back(new Stream{use_device()});
    return SUCCESS;
}

Status cudaStreamCreateWithPriority(Stream **out) { return cudaStreamCreateWithFlags(out); }
Status cudaStreamQuery(Stream *stream) { return query(end_of(stream)); }

Status cudaStreamSynchronize(Stream *stream) {
    if (capture_restricts_thread() || resolve(stream) == capturing_stream()) return invalidate_capture();
    wait_for_stream(stream);
    return SUCCESS;
}

Status cudaStreamWaitEvent(Stream *stream, Event *event) {
    push(stream, [mark = event->mark] { return advance_to(mark); });
    return SUCCESS;
}

// Events

Status cudaEventCreateWithFlags(Event **out, unsigned flags) {
    use_device();
    *out = new Event{flags & EVENT_BLOCKING_SYNC ? Wait::BLOCKS : Wait::SPINS};
    return SUCCESS;
}

Status cudaEventDestroy(Event *event) {
    delete event;
    return SUCCESS;
}

Status cudaEventRecord(Event *event, Stream *stream) {
    event->mark = end_of(stream);
    return SUCCESS;
}

Status cudaEventRecordWithFlags(Event *event, Stream *stream) { return cudaEventRecord(event, stream); }
Status cudaEventQuery(Event *event) { return query(event->mark); }

Status cudaEventSynchronize(Event *event) {
    if (capture_restricts_thread()) return invalidate_capture();
    wait_for(event->mark, event->wait);
    return SUCCESS;
}

}  // extern "C"
}  // namespace standin

// The helpers of common.h.
#include "common.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

uint64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

uint64_t setting(const char *name, uint64_t otherwise) {
    const char *text = getenv(name);
    if (!text) return otherwise;

    char *end;
    uint64_t number = strtoull(text, &end, 10);
    if (*text < '0' || *text > '9' || *end) die("%s=%s is not a number", name, text);
    return number;
}

static const char *fabric_folder(void) {
    const char *folder = getenv("CARD_FABRIC");
    if (!folder) die("CARD_FABRIC names no folder: start the program with `cargo xtask card`");
    return folder;
}

__attribute__((tls_model("initial-exec"))) _Thread_local bool handles_datagram;

void sleep_for_setting(const char *name) {
    uint64_t time = setting(name, 0) * MILLISECOND;
    if (time) nanosleep(&(struct timespec){time / SECOND, time % SECOND}, NULL);
}

void fabric_path(char *path, size_t size, const char *kind, uint64_t number) {
    size_t len = snprintf(path, size, "%s/%s.%" PRIu64, fabric_folder(), kind, number);
    if (len >= size) die("CARD_FABRIC=%s is too long", fabric_folder());
}

void *map_fabric_file(const char *kind, uint64_t number, size_t len) {
    return map_start_of_fabric_file(kind, number, len, len);
}

void *map_start_of_fabric_file(const char *kind, uint64_t number, size_t len, size_t mapped_len) {
    char path[PATH_MAX];
    fabric_path(path, sizeof path, kind, number);
    int file = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (file < 0 || ftruncate(file, len)) die("%s: %m", path);

    void *start = mmap(NULL, mapped_len, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (start == MAP_FAILED) die("cannot map %s: %m", path);
    close(file);
    return start;
}

void *allocate(size_t size) {
    void *memory = calloc(1, MAX(size, 1));
    if (!memory) die("no memory for %zu bytes", size);
    return memory;
}

static void report(const char *format, va_list arguments) {
    char text[512], path[PATH_MAX];
    vsnprintf(text, sizeof text, format, arguments);
    dprintf(STDERR_FILENO, "card: process %d: %s\n", getpid(), text);

    const char *folder = getenv("CARD_FABRIC");
    if (!folder) return;
    snprintf(path, sizeof path, "%s/faults", folder);
    int faults = open(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (faults < 0) return;
    dprintf(faults, "process %d: %s\n", getpid(), text);
    close(faults);
}

void report_fault(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    report(format, arguments);
    va_end(arguments);
}

void die(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    report(format, arguments);
    va_end(arguments);
    abort();
}

// Shows the planted host below CARD_HOST in place of /sys/class/infiniband* and /dev/infiniband. Without that variable, paths stay
// as they are, for a test that mounts its hosts there.
#include <dirent.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "interpose.h"

// Threads with small stacks open files too, so this is less than PATH_MAX.
enum { LONGEST_PATH = 1024 };

static bool begins_with(const char *text, const char *prefix) {
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

// UCX 1.23 reads a card's ids below its PCI address. Only the planted functions are redirected, so that the real ones stay visible.
static bool is_planted_function(const char *path) {
    static const char FOLDER[] = "/sys/bus/pci/devices/";
    const char *host = begins_with(path, FOLDER) ? getenv("CARD_HOST") : NULL;
    if (!host) return false;

    char function[LONGEST_PATH];
    int length = strlen(FOLDER) + strcspn(path + strlen(FOLDER), "/");
    snprintf(function, sizeof function, "%s%.*s", host, length, path);
    return path[strlen(FOLDER)] && REAL(access)(function, F_OK) == 0;
}

static const char *planted(const char *path, char buffer[LONGEST_PATH]) {
    // Rust's library calls statx with a null path to see whether it exists.
    if (!path) return path;
    if (!(begins_with(path, "/sys/class/infiniband") || begins_with(path, "/dev/infiniband") || is_planted_function(path)))
        return path;

    const char *host = getenv("CARD_HOST");
    if (!host) return path;
    if (snprintf(buffer, LONGEST_PATH, "%s%s", host, path) >= LONGEST_PATH) die("%s%s is too long", host, path);
    return buffer;
}

// Replaces a function that has a parameter `path`.
#define REDIRECT(result, name, parameters, arguments) \
    EXPORT result name parameters {                   \
        char buffer[LONGEST_PATH];                    \
        path = planted(path, buffer);                 \
        return REAL(name) arguments;                  \
    }

REDIRECT(FILE *, fopen, (const char *path, const char *mode), (path, mode))
REDIRECT(FILE *, fopen64, (const char *path, const char *mode), (path, mode))
REDIRECT(DIR *, opendir, (const char *path), (path))
REDIRECT(int, access, (const char *path, int mode), (path, mode))
REDIRECT(int, faccessat, (int at, const char *path, int mode, int flags), (at, path, mode, flags))
REDIRECT(int, stat, (const char *path, struct stat *about), (path, about))
REDIRECT(int, stat64, (const char *path, struct stat64 *about), (path, about))
REDIRECT(int, statx, (int at, const char *path, int flags, unsigned mask, struct statx *about),
         (at, path, flags, mask, about))
REDIRECT(ssize_t, readlink, (const char *path, char *target, size_t size), (path, target, size))
REDIRECT(char *, realpath, (const char *path, char *resolved), (path, resolved))

// Programs call these if they were built with _FORTIFY_SOURCE, or against a C library before 2.33.
REDIRECT(char *, __realpath_chk, (const char *path, char *resolved, size_t size), (path, resolved, size))
REDIRECT(int, __open_2, (const char *path, int flags), (path, flags))
REDIRECT(int, __xstat, (int version, const char *path, struct stat *about), (version, path, about))
REDIRECT(int, __xstat64, (int version, const char *path, struct stat64 *about), (version, path, about))

// Appends the thread's name and the path to the file that CARD_OPENED names.
static void note_open(const char *path) {
    const char *list = begins_with(path, "/sys/class/infiniband") ? getenv("CARD_OPENED") : NULL;
    int file = list ? REAL(open)(list, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600) : -1;
    if (file < 0) return;

    char thread[16] = "";
    prctl(PR_GET_NAME, thread);
    dprintf(file, "%s %s\n", thread, path);
    close(file);
}

EXPORT int open(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    bool has_mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE;
    mode_t mode = has_mode ? va_arg(arguments, mode_t) : 0;
    va_end(arguments);

    int file;
    if (open_generated(path, flags, &file)) return file;

    note_open(path);
    char buffer[LONGEST_PATH];
    return REAL(open)(planted(path, buffer), flags, mode);
}

// The two are the same on a machine with 64 bits.
EXPORT int open64(const char *path, int flags, ...) __attribute__((alias("open")));

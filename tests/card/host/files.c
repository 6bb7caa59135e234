// Writes the files whose text depends on the card, each time that one is opened:
//
//   /sys/class/infiniband/DEVICE/ports/1/hw_counters/COUNT   a count of a port
//   /proc/PROCESS/card_counts                                all counts of a process, each on a line with its name
//   /proc/PROCESS/status, /proc/PROCESS/limits               the kernel's text, with the card's pinned memory and limit
//
// It also opens /proc/PROCESS/card_unplugged for writing, which cables.h explains.
#include <fcntl.h>
#include <inttypes.h>
#include <linux/capability.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <unistd.h>

#include "../cables.h"
#include "../counts.h"
#include "interpose.h"

static int new_file(void) {
    return memfd_create("card", MFD_CLOEXEC);
}

static int rewound(int file) {
    if (file >= 0) lseek(file, 0, SEEK_SET);
    return file;
}

static bool open_port_count(const char *path, int *file) {
    const char *prefix = "/sys/class/infiniband/", *counters = "/ports/1/hw_counters/";
    const char *rest = strncmp(path, prefix, strlen(prefix)) ? NULL : strstr(path, counters);
    if (!rest) return false;

    for (enum count kind = 0; kind < COPIED_BYTES; kind++) {
        if (strcmp(rest + strlen(counters), count_names[kind])) continue;

        char device_folder[256];
        snprintf(device_folder, sizeof device_folder, "%.*s", (int)(rest - path), path);
        if (access(device_folder, F_OK)) return false;

        *file = new_file();
        if (*file >= 0) dprintf(*file, "%" PRIu64 "\n", read_port_counts(device_folder).of[kind]);
        rewound(*file);
        return true;
    }
    return false;
}

static int open_process_counts(pid_t process) {
    struct counts counts = read_process_counts(process);
    int file = new_file();
    for (enum count kind = 0; file >= 0 && kind < COUNT_KINDS; kind++) {
        dprintf(file, "%s %" PRIu64 "\n", count_names[kind], counts.of[kind]);
    }
    return rewound(file);
}

static void write_limit(int file, rlim_t limit) {
    if (limit == RLIM_INFINITY) {
        dprintf(file, "%-20s ", "unlimited");
    } else {
        dprintf(file, "%-20" PRIu64 " ", (uint64_t)limit);
    }
}

// Nobody has CAP_IPC_LOCK on the card, so that its limit applies to root too.
static void write_line(int file, pid_t process, const char *line) {
    uint64_t number;
    struct rlimit limit;
    if (sscanf(line, "CapEff: %" SCNx64, &number) == 1) {
        dprintf(file, "CapEff:\t%016" PRIx64 "\n", number & ~(UINT64_C(1) << CAP_IPC_LOCK));
    } else if (sscanf(line, "VmPin: %" SCNu64, &number) == 1) {
        dprintf(file, "VmPin:\t%8" PRIu64 " kB\n", number + read_process_counts(process).of[PINNED_BYTES] / 1024);
    } else if (strstr(line, "Max locked memory") && prlimit(process, RLIMIT_MEMLOCK, NULL, &limit) == 0) {
        dprintf(file, "%-25s ", "Max locked memory");
        write_limit(file, limit.rlim_cur);
        write_limit(file, limit.rlim_max);
        dprintf(file, "%-10s\n", "bytes");
    } else {
        dprintf(file, "%s", line);
    }
}

static int open_rewritten(const char *path, pid_t process) {
    FILE *original = fopen(path, "re");
    if (!original) return -1;

    int file = new_file();
    char *line = NULL;
    for (size_t size = 0; file >= 0 && getline(&line, &size, original) > 0;) write_line(file, process, line);
    free(line);
    fclose(original);
    return rewound(file);
}

static int open_cable(pid_t process, int flags) {
    char path[PATH_MAX];
    fabric_path(path, sizeof path, "cables", 0);
    int file = open(path, O_WRONLY | O_CREAT | (flags & O_CLOEXEC), 0600);
    if (file >= 0) lseek(file, process * sizeof(struct cable), SEEK_SET);
    return file;
}

static bool is_for_reading(int flags) {
    return (flags & O_ACCMODE) == O_RDONLY;
}

static bool open_process_file(const char *path, int flags, int *file) {
    const char *prefix = "/proc/", *own = "self";
    if (strncmp(path, prefix, strlen(prefix))) return false;

    char *name = (char *)path + strlen(prefix);
    pid_t process = getpid();
    if (strncmp(name, own, strlen(own)) == 0) {
        name += strlen(own);
    } else {
        process = strtol(name, &name, 10);
    }

    if (!is_for_reading(flags)) {
        if (strcmp(name, "/card_unplugged")) return false;
        *file = open_cable(process, flags);
    } else if (strcmp(name, "/card_counts") == 0) {
        *file = open_process_counts(process);
    } else if (strcmp(name, "/status") == 0 || strcmp(name, "/limits") == 0) {
        *file = open_rewritten(path, process);
    } else {
        return false;
    }
    return true;
}

bool open_generated(const char *path, int flags, int *file) {
    return (is_for_reading(flags) && open_port_count(path, file)) || open_process_file(path, flags, file);
}

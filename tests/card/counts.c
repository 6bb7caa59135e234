// Keeps the counts in files of the fabric, so that any process can read them.
#include "counts.h"

#include <fcntl.h>
#include <pthread.h>
#include <sys/stat.h>
#include <unistd.h>

const char *const count_names[COUNT_KINDS] = {
    // The first two have Soft-RoCE's names, so that a test reads them in the same way on both.
    [PACKETS] = "sent_pkts",
    [SENDS] = "rdma_sends",
    [INLINE_SENDS] = "inline_sends",
    [NOT_READY] = "receiver_not_ready",
    [READS] = "reads",
    [READ_BYTES] = "read_bytes",
    [WRITTEN_BYTES] = "written_bytes",
    [REGISTRATIONS] = "registrations",
    [COMMANDS] = "firmware_commands",
    [PINNED_BYTES] = "pinned_bytes",
    [QUEUE_PAIRS] = "queue_pairs",
    [EVENTS] = "events",
    [DEAD_KEYS] = "dead_keys",
    [COPIED_BYTES] = "copied_bytes",
    [TRIPS] = "trips",
};

static struct counts unpublished;
struct counts *_Atomic own_counts = &unpublished;

static void leave_parents_counts(void) {
    own_counts = &unpublished;
}

__attribute__((constructor)) static void watch_forks(void) {
    pthread_atfork(NULL, NULL, leave_parents_counts);
}

void publish_own_counts(void) {
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    pthread_mutex_lock(&lock);
    if (own_counts == &unpublished) {
        struct counts *published = map_fabric_file("process", getpid(), sizeof *published);
        // An earlier program may have had this id.
        *published = (struct counts){0};
        own_counts = published;
    }
    pthread_mutex_unlock(&lock);
}

struct counts *map_port_counts(const char *device_folder) {
    struct stat folder;
    if (stat(device_folder, &folder)) return NULL;
    return map_fabric_file("port", folder.st_ino, sizeof(struct counts));
}

static struct counts read_counts(const char *kind, uint64_t number) {
    char path[PATH_MAX];
    fabric_path(path, sizeof path, kind, number);

    struct counts counts = {0};
    int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0) return counts;
    if (read(file, &counts, sizeof counts) < 0) die("%s: %m", path);
    close(file);
    return counts;
}

struct counts read_port_counts(const char *device_folder) {
    struct stat folder;
    if (stat(device_folder, &folder)) return (struct counts){0};
    return read_counts("port", folder.st_ino);
}

struct counts read_process_counts(pid_t process) {
    return read_counts("process", process);
}

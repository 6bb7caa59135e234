// To notice a store, the doorbell's page is taken away, and userfaultfd reports the fault.
#include "doorbell.h"

#include <fcntl.h>
#include <linux/userfaultfd.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "../common.h"

// It needs no privilege, and Linux has it since 5.11.
#ifndef UFFD_USER_MODE_ONLY
#define UFFD_USER_MODE_ONLY 1
#endif

char *doorbell;
static struct uffdio_range page;
static int faults;

int open_doorbell(void) {
    doorbell = mmap(NULL, getpagesize(), PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (doorbell == MAP_FAILED) die("no page for the doorbell: %m");
    page = (struct uffdio_range){(uintptr_t)doorbell, getpagesize()};

    faults = syscall(SYS_userfaultfd, O_CLOEXEC | O_NONBLOCK | UFFD_USER_MODE_ONLY);
    if (faults < 0) return -1;

    struct uffdio_register wanted = {.range = page, .mode = UFFDIO_REGISTER_MODE_MISSING};
    if (ioctl(faults, UFFDIO_API, &(struct uffdio_api){.api = UFFD_API}) || ioctl(faults, UFFDIO_REGISTER, &wanted)) {
        die("cannot watch the doorbell: %m");
    }
    return faults;
}

void watch_doorbell(void) {
    // UCX hooks the C library's madvise, and takes locks there.
    if (faults >= 0) syscall(SYS_madvise, doorbell, page.len, MADV_DONTNEED);
}

void answer_doorbell(void) {
    for (struct uffd_msg message; read(faults, &message, sizeof message) > 0;) {}

    // This fails if the page is back already.
    if (ioctl(faults, UFFDIO_ZEROPAGE, &(struct uffdio_zeropage){.range = page})) ioctl(faults, UFFDIO_WAKE, &page);
}

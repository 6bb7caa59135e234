// Pauses the threads of a test program at seeded places. `cargo xtask stress` preloads it, on x86-64.
//
// Most races lie between two locks or atomics, with no system call to wrap. So this plants one-shot breakpoints in its own process, at a
// changing few of the sites that sites.rs has found. A site's chance does not grow with how often it runs, so closing and error paths
// get as many pauses as the hot loop. It keeps no thread and no descriptor, because tests count those.
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <math.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

// Times are in microseconds.
enum {
    // How often the breakpoints move.
    EPOCH = 40000,
    // Tests must bear half a second. So in any time T, a process has a paused thread for at most LONGEST + T / RECOVERY.
    LONGEST = 450000,
    RECOVERY = 3,
    // Pauses end after this time, so that a test which does not end has a hang.
    CALM_AFTER = 10000000,
};

enum { BREAKPOINT = 0xcc };

// The seed chooses one: many short pauses, a few long ones, or several threads at once.
static const struct profile { double shortest, longest, armed_share; } profiles[] = {
    {50, 30000, 0.03},
    {1000, 150000, 0.012},
    {20000, LONGEST, 0.004},
    {2000, 100000, 0.2},
}, *profile;

// The file PAUSES_SITES has these, sorted by address. Only that is filled in.
static struct site { uint32_t address; uint8_t original; _Atomic uint8_t pauses; } *sites;
static size_t site_count;

// All processes of a test share the file PAUSES_LOG, which pauses.rs reads. A record is free while its process is 0.
static struct record { _Atomic uint32_t process; uint32_t address, at, length; char thread[16]; } *records;
static size_t record_count;

static uint8_t *base;
static int64_t began;
static _Atomic uint64_t random_state;
static _Atomic int64_t next_epoch = INT64_MAX;

// Uniform in [0, 1), from wyrand.
static double draw(void) {
    __uint128_t x = atomic_fetch_add(&random_state, 0xa0761d6478bd642f);
    x *= (uint64_t)x ^ 0xe7037ed1a0b428db;
    return (((uint64_t)x ^ (uint64_t)(x >> 64)) >> 11) * 0x1p-53;
}

static int real_clock(clockid_t clock, struct timespec *time) {
    static __typeof__(clock_gettime) *_Atomic real;
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    return real(clock, time);
}

static int64_t since_start(void) {
    struct timespec now;
    real_clock(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000 - began;
}

// Returns false if the process has no time left for this pause. The part that overlaps another thread's pause is free.
static bool book(int64_t now, int64_t length) {
    static atomic_flag is_booking;
    static int64_t paused_until, recovered_at;
    if (now > CALM_AFTER || atomic_flag_test_and_set(&is_booking)) return false;

    int64_t added = fmax(0, now + length - fmax(now, paused_until));
    int64_t recovery = fmax(now, recovered_at) + added * RECOVERY;
    bool fits = recovery <= now + LONGEST * RECOVERY;
    if (fits) {
        recovered_at = recovery;
        paused_until = fmax(paused_until, now + length);
    }
    atomic_flag_clear(&is_booking);
    return fits;
}

static void log_pause(const struct site *site, int64_t now, int64_t length) {
    for (struct record *record = records; record < records + record_count; record++) {
        if (record->process || !atomic_compare_exchange_strong(&record->process, &(uint32_t){0}, getpid())) continue;
        record->address = site->address;
        record->at = now;
        record->length = length;
        prctl(PR_GET_NAME, record->thread);
        return;
    }
}

static void patch(const struct site *site, uint8_t byte) {
    _Atomic uint8_t *code = (_Atomic uint8_t *)(base + site->address);
    if (*code != byte) *code = byte;
}

static int by_address(const void *key, const void *site) {
    uintptr_t wanted = (uintptr_t)key, address = ((const struct site *)site)->address;
    return (wanted > address) - (wanted < address);
}

static void on_breakpoint(int number, siginfo_t *info, void *context) {
    greg_t *instruction = &((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP];
    *instruction -= 1;
    struct site *site = bsearch((void *)(*instruction - (greg_t)base), sites, site_count, sizeof *sites, by_address);
    if (!site) abort();
    patch(site, site->original);

    int saved_errno = errno;
    int64_t now = since_start(), length = profile->shortest * pow(profile->longest / profile->shortest, draw());
    if (book(now, length)) {
        site->pauses++;
        log_pause(site, now, length);
        struct timespec left = {.tv_nsec = length * 1000};
        while (nanosleep(&left, &left) && errno == EINTR) {}
    }
    errno = saved_errno;
}

static void move_breakpoints(void) {
    int64_t now = since_start(), due = next_epoch;
    if (now < due || !atomic_compare_exchange_strong(&next_epoch, &due, INT64_MAX)) return;

    for (struct site *site = sites; site < sites + site_count; site++) {
        bool is_armed = draw() * (1 + 2 * site->pauses) < profile->armed_share;
        patch(site, is_armed ? BREAKPOINT : site->original);
    }
    if (now < CALM_AFTER) next_epoch = now + EPOCH;
}

// Every event loop reads the clock, and so lends its thread.
int clock_gettime(clockid_t clock, struct timespec *time) {
    if (next_epoch != INT64_MAX) move_breakpoints();
    return real_clock(clock, time);
}

// The first object is the program.
static int make_code_writable(struct dl_phdr_info *object, size_t size, void *unused) {
    base = (uint8_t *)object->dlpi_addr;
    for (const ElfW(Phdr) *part = object->dlpi_phdr; part < object->dlpi_phdr + object->dlpi_phnum; part++) {
        if (part->p_type != PT_LOAD || !(part->p_flags & PF_X)) continue;
        size_t before = part->p_vaddr % getpagesize();
        if (mprotect(base + part->p_vaddr - before, part->p_memsz + before, PROT_READ | PROT_WRITE | PROT_EXEC)) abort();
    }
    return 1;
}

// Maps the file that a variable names. It has no items for a process that a test has started as another user.
static void *map(const char *variable, int flags, size_t item, size_t *count) {
    int file = open(getenv(variable), O_RDWR | O_CLOEXEC);
    if (file < 0) return NULL;
    size_t len = lseek(file, 0, SEEK_END);
    void *start = mmap(NULL, len, PROT_READ | PROT_WRITE, flags, file, 0);
    close(file);
    *count = start == MAP_FAILED ? 0 : len / item;
    return start;
}

__attribute__((constructor)) static void begin(void) {
    char program[4096] = "";
    const char *wanted = getenv("PAUSES_PROGRAM");
    if (!wanted || readlink("/proc/self/exe", program, sizeof program - 1) < 0 || strcmp(program, wanted)) return;

    sites = map("PAUSES_SITES", MAP_PRIVATE, sizeof *sites, &site_count);
    records = map("PAUSES_LOG", MAP_SHARED, sizeof *records, &record_count);
    random_state = strtoull(getenv("PAUSES_SEED"), NULL, 10) * 0xd6e8feb86659fd93;
    profile = &profiles[(size_t)(draw() * (sizeof profiles / sizeof *profiles))];

    dl_iterate_phdr(make_code_writable, NULL);
    for (struct site *site = sites; site < sites + site_count; site++) site->original = base[site->address];
    sigaction(SIGTRAP, &(struct sigaction){.sa_sigaction = on_breakpoint, .sa_flags = SA_SIGINFO | SA_NODEFER}, NULL);

    began = since_start();
    next_epoch = 0;
    move_breakpoints();
}

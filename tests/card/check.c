// check CASE: tests the card itself through verbs, without UCX. A correct program never meets most of what it must notice.
#include <fcntl.h>
#include <infiniband/verbs.h>
#include <poll.h>
#include <sched.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <unistd.h>

#define REQUIRE(condition) require(condition, #condition, __LINE__)

static void require(bool is_true, const char *condition, int line) {
    if (is_true) return;
    fprintf(stderr, "check.c:%d: not true: %s\n", line, condition);
    exit(1);
}

enum { LEN = 16 << 10, DEPTH = 256, ALL_ACCESS = IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_REMOTE_READ };

// One end of a connection.
static struct end {
    struct ibv_comp_channel *channel;
    struct ibv_cq *queue;
    struct ibv_qp *pair;
    struct ibv_mr *region;
    unsigned char memory[LEN];
} a, b;

static struct ibv_pd *domain;

static void open_end(struct end *end) {
    end->channel = ibv_create_comp_channel(domain->context);
    fcntl(end->channel->fd, F_SETFL, O_NONBLOCK);
    end->queue = ibv_create_cq(domain->context, DEPTH, NULL, end->channel, 0);
    struct ibv_qp_init_attr wanted = {
        .send_cq = end->queue, .recv_cq = end->queue, .cap = {DEPTH, DEPTH, 1, 1, 0}, .qp_type = IBV_QPT_RC};
    end->pair = ibv_create_qp(domain, &wanted);
    end->region = ibv_reg_mr(domain, end->memory, LEN, ALL_ACCESS);
}

static void connect_ends(void) {
    domain = ibv_alloc_pd(ibv_open_device(ibv_get_device_list(NULL)[0]));
    open_end(&a);
    open_end(&b);
    ibv_modify_qp(a.pair, &(struct ibv_qp_attr){.dest_qp_num = b.pair->qp_num}, IBV_QP_DEST_QPN);
    ibv_modify_qp(b.pair, &(struct ibv_qp_attr){.dest_qp_num = a.pair->qp_num}, IBV_QP_DEST_QPN);
}

// `a` sends the first bytes of its memory, or reads those of `b` into them.
static void post(enum ibv_wr_opcode opcode, uint32_t len) {
    struct ibv_sge piece = {(uintptr_t)a.memory, len, a.region->lkey};
    struct ibv_send_wr request = {.sg_list = &piece, .num_sge = 1, .opcode = opcode}, *bad;
    request.send_flags = IBV_SEND_SIGNALED;
    request.wr.rdma.remote_addr = (uintptr_t)b.memory;
    request.wr.rdma.rkey = b.region->rkey;
    REQUIRE(ibv_post_send(a.pair, &request, &bad) == 0);
}

static void post_buffer(void) {
    struct ibv_sge piece = {(uintptr_t)b.memory, LEN, b.region->lkey};
    struct ibv_recv_wr request = {.sg_list = &piece, .num_sge = 1}, *bad;
    REQUIRE(ibv_post_recv(b.pair, &request, &bad) == 0);
}

static struct ibv_wc completion_of(struct end *end) {
    struct ibv_wc completion;
    while (ibv_poll_cq(end->queue, 1, &completion) == 0) sched_yield();
    return completion;
}

static bool takes_event(struct end *end) {
    struct ibv_cq *queue;
    void *user;
    return ibv_get_cq_event(end->channel, &queue, &user) == 0;
}

static void await_event(struct end *end) {
    do {
        REQUIRE(poll(&(struct pollfd){.fd = end->channel->fd, .events = POLLIN}, 1, 30000) == 1);
    } while (!takes_event(end));
}

// Bursts of every depth, with seeded lengths, cross the chunks of a lane at many places and use them again.
static void messages_arrive_whole_and_in_order(void) {
    unsigned sent = 1, received = 1;
    for (int burst = 1; burst < DEPTH; burst += 3) {
        for (int i = 0; i < burst; i++) {
            uint32_t len = rand_r(&sent) % LEN;
            memset(a.memory, len, len);
            post(IBV_WR_SEND, len);
            REQUIRE(completion_of(&a).status == IBV_WC_SUCCESS);
        }
        for (int i = 0; i < burst; i++) {
            uint32_t len = rand_r(&received) % LEN;
            post_buffer();
            REQUIRE(completion_of(&b).byte_len == len);
            memset(a.memory, len, len);
            REQUIRE(memcmp(a.memory, b.memory, len) == 0);
        }
    }
}

static void only_a_completion_after_arming_raises_an_event(void) {
    for (int i = 0; i < 3; i++) post_buffer();
    post(IBV_WR_SEND, 1);
    ibv_req_notify_cq(b.queue, 0);
    REQUIRE(!takes_event(&b));

    post(IBV_WR_SEND, 1);
    await_event(&b);
    post(IBV_WR_SEND, 1);
    REQUIRE(!takes_event(&b));
}

static void a_message_waits_for_a_buffer(void) {
    post(IBV_WR_SEND, 1);
    REQUIRE(ibv_poll_cq(b.queue, 1, &(struct ibv_wc){0}) == 0);

    post_buffer();
    ibv_req_notify_cq(b.queue, 0);
    await_event(&b);
    REQUIRE(completion_of(&b).byte_len == 1);
}

static void a_read_from_a_closed_pair_fails(void) {
    post(IBV_WR_RDMA_READ, LEN);
    ibv_destroy_qp(b.pair);
    ibv_dereg_mr(b.region);
    REQUIRE(completion_of(&a).status == IBV_WC_RETRY_EXC_ERR);
}

static void a_source_that_is_given_up_early_is_a_dead_key(void) {
    post(IBV_WR_RDMA_READ, LEN);
    ibv_dereg_mr(b.region);
    REQUIRE(completion_of(&a).status == IBV_WC_REM_ACCESS_ERR);
}

static void a_target_that_is_given_up_early_is_a_dead_key(void) {
    post(IBV_WR_RDMA_READ, LEN);
    ibv_dereg_mr(a.region);
    REQUIRE(completion_of(&a).status == IBV_WC_LOC_PROT_ERR);
}

static void a_read_beyond_its_registration_is_a_dead_key(void) {
    b.region = ibv_reg_mr(domain, b.memory, LEN - 1, ALL_ACCESS);
    post(IBV_WR_RDMA_READ, LEN);
    REQUIRE(completion_of(&a).status == IBV_WC_REM_ACCESS_ERR);
}

static void registrations_stay_within_the_limit(void) {
    // Far more than an ordinary user may lock.
    size_t limit = 64 << 20, len = 40 << 20;
    REQUIRE(setrlimit(RLIMIT_MEMLOCK, &(struct rlimit){limit, limit}) == 0);
    void *memory = mmap(NULL, len, PROT_READ, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

    struct ibv_mr *first = ibv_reg_mr(domain, memory, len, 0);
    REQUIRE(first && !ibv_reg_mr(domain, memory, len, 0) && errno == ENOMEM);
    ibv_dereg_mr(first);
    REQUIRE(ibv_reg_mr(domain, memory, len, 0));
}

#define CASE(name) {#name, name}
static const struct {
    const char *name;
    void (*run)(void);
} cases[] = {
    CASE(messages_arrive_whole_and_in_order),
    CASE(only_a_completion_after_arming_raises_an_event),
    CASE(a_message_waits_for_a_buffer),
    CASE(a_read_from_a_closed_pair_fails),
    CASE(a_source_that_is_given_up_early_is_a_dead_key),
    CASE(a_target_that_is_given_up_early_is_a_dead_key),
    CASE(a_read_beyond_its_registration_is_a_dead_key),
    CASE(registrations_stay_within_the_limit),
};

// Without an argument, it lists the cases.
int main(int argc, char **argv) {
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        if (argc == 1) {
            puts(cases[i].name);
        } else if (strcmp(argv[1], cases[i].name) == 0) {
            // A completion that never comes ends the process.
            alarm(120);
            connect_ends();
            cases[i].run();
            return 0;
        }
    }
    return argc == 1 ? 0 : 2;
}

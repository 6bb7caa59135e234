// check CASE: tests the card itself through verbs, without UCX. A correct program never meets most of what it must notice.
#include <fcntl.h>
#include <infiniband/verbs.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "cables.h"
#ifdef CONNECTX
#include <infiniband/mlx5dv.h>
#endif

void card_given_back(const void *start, size_t len);

#define REQUIRE(condition) require(condition, #condition, __LINE__)

static void require(bool is_true, const char *condition, int line) {
    if (is_true) return;
    fprintf(stderr, "check.c:%d: not true: %s\n", line, condition);
    exit(1);
}

// plant.sh gives the first card this LID.
enum { LID = 1, READS = 16, RETRY_MS = 100, DELAY_MS = 20 };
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

static void join(struct end *end, uint32_t peer, uint16_t lid) {
    struct ibv_qp_attr to = {.qp_state = IBV_QPS_INIT, .dest_qp_num = peer, .ah_attr.dlid = lid, .max_rd_atomic = READS};
    REQUIRE(ibv_modify_qp(end->pair, &to, IBV_QP_STATE) == 0);
    to.qp_state = IBV_QPS_RTR;
    REQUIRE(ibv_modify_qp(end->pair, &to, IBV_QP_STATE | IBV_QP_DEST_QPN | IBV_QP_AV) == 0);
    to.qp_state = IBV_QPS_RTS;
    REQUIRE(ibv_modify_qp(end->pair, &to, IBV_QP_STATE | IBV_QP_MAX_QP_RD_ATOMIC) == 0);
}

static void connect_ends(void) {
    domain = ibv_alloc_pd(ibv_open_device(ibv_get_device_list(NULL)[0]));
    open_end(&a);
    open_end(&b);
    join(&a, b.pair->qp_num, LID);
    join(&b, a.pair->qp_num, LID);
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
        }
        for (int i = 0; i < burst; i++) {
            uint32_t len = rand_r(&received) % LEN;
            post_buffer();
            REQUIRE(completion_of(&b).byte_len == len);
            memset(a.memory, len, len);
            REQUIRE(memcmp(a.memory, b.memory, len) == 0);
        }
        for (int i = 0; i < burst; i++) REQUIRE(completion_of(&a).status == IBV_WC_SUCCESS);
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

static bool has_completion(struct end *end) {
    return ibv_poll_cq(end->queue, 1, &(struct ibv_wc){0}) > 0;
}

// The status of the next work of `a`, for which this sleeps as a dispatcher does.
static enum ibv_wc_status awaited_status(void) {
    for (struct ibv_wc completion;; await_event(&a)) {
        ibv_req_notify_cq(a.queue, 0);
        if (ibv_poll_cq(a.queue, 1, &completion)) return completion.status;
    }
}

// Connects `a` to a stopped process that has one receive buffer.
static pid_t start_stopped_peer(void) {
    uint32_t *number = mmap(NULL, sizeof *number, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    open_end(&a);
    pid_t peer = fork();
    REQUIRE(peer >= 0);
    if (peer == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        open_end(&b);
        join(&b, a.pair->qp_num, LID);
        *number = b.pair->qp_num;
        for (;; raise(SIGSTOP)) post_buffer();
    }

    REQUIRE(waitpid(peer, NULL, WUNTRACED) == peer);
    join(&a, *number, LID);
    return peer;
}

// It stays a zombie, which signals still find.
static void kill_peer(pid_t peer) {
    REQUIRE(kill(peer, SIGKILL) == 0 && waitid(P_PID, peer, &(siginfo_t){0}, WEXITED | WNOWAIT) == 0);
}

static void set_cable(pid_t process, enum cable_state state) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/card_unplugged", process);
    int file = open(path, O_WRONLY);
    REQUIRE(dprintf(file, "%c\n", state) > 0);
    close(file);
}

static void a_stopped_process_acknowledges_only_what_it_has_buffers_for(void) {
    pid_t peer = start_stopped_peer();
    for (int i = 0; i < 3; i++) post(IBV_WR_SEND, 1);
    REQUIRE(awaited_status() == IBV_WC_SUCCESS);
    for (int i = 0; i < 3; i++) {
        usleep(RETRY_MS * 1000);
        REQUIRE(!has_completion(&a));
    }

    kill(peer, SIGCONT);
    REQUIRE(awaited_status() == IBV_WC_SUCCESS);
    kill_peer(peer);
    REQUIRE(awaited_status() == IBV_WC_RETRY_EXC_ERR);
}

static void a_send_to_a_killed_process_fails(void) {
    kill_peer(start_stopped_peer());
    for (int i = 0; i < 2; i++) post(IBV_WR_SEND, 1);
    REQUIRE(awaited_status() == IBV_WC_RETRY_EXC_ERR);
    REQUIRE(awaited_status() == IBV_WC_WR_FLUSH_ERR);
}

static void a_send_to_an_unplugged_process_fails(void) {
    set_cable(start_stopped_peer(), UNPLUGGED);
    post(IBV_WR_SEND, 1);
    REQUIRE(awaited_status() == IBV_WC_RETRY_EXC_ERR);
}

static void giving_back_the_source_of_a_read_is_an_early_release(void) {
    post(IBV_WR_RDMA_READ, LEN);
    card_given_back(b.memory + LEN - 1, 1);
}

static void giving_back_the_target_of_a_read_is_an_early_release(void) {
    post(IBV_WR_RDMA_READ, LEN);
    card_given_back(a.memory, 1);
}

static void deregistering_the_source_of_a_send_is_an_early_release(void) {
    post_buffer();
    post(IBV_WR_SEND, 1);
    ibv_dereg_mr(a.region);
    REQUIRE(completion_of(&b).status == IBV_WC_SUCCESS);
    REQUIRE(completion_of(&a).status == IBV_WC_SUCCESS);
}

static void deregistering_what_a_peer_reads_is_an_early_release(void) {
    post(IBV_WR_RDMA_READ, LEN);
    ibv_dereg_mr(b.region);
}

static void a_poster_may_deregister_a_target_and_then_end_its_pair(void) {
    post(IBV_WR_RDMA_READ, LEN);
    ibv_dereg_mr(a.region);
    ibv_destroy_qp(a.pair);
}

static void freeing_the_source_of_a_send_is_an_early_release(void) {
    void *memory = calloc(1, LEN);
    struct ibv_sge piece = {(uintptr_t)memory, LEN, ibv_reg_mr(domain, memory, LEN, 0)->lkey};
    struct ibv_send_wr request = {.sg_list = &piece, .num_sge = 1, .opcode = IBV_WR_SEND}, *bad;
    REQUIRE(ibv_post_send(a.pair, &request, &bad) == 0);
    free(memory);
}

static void memory_is_free_beside_a_read_after_it_and_behind_a_closed_pair(void) {
    post(IBV_WR_RDMA_READ, LEN - 1);
    card_given_back(b.memory + LEN - 1, 1);
    REQUIRE(completion_of(&a).status == IBV_WC_SUCCESS);
    card_given_back(a.memory, LEN);

    post(IBV_WR_RDMA_READ, LEN);
    ibv_destroy_qp(b.pair);
    card_given_back(b.memory, LEN);
}

static void a_late_read_outlasts_the_retries_and_gets_the_later_bytes(void) {
    set_cable(getpid(), LATE_READS);
    post(IBV_WR_RDMA_READ, LEN);
    for (int i = 0; i < 3; i++) {
        usleep(RETRY_MS * 1000);
        REQUIRE(!has_completion(&a));
    }

    b.memory[0] = 7;
    set_cable(getpid(), WORKING);
    REQUIRE(awaited_status() == IBV_WC_SUCCESS && a.memory[0] == 7);
}

static void sends_keep_their_order_when_the_cable_returns(void) {
    for (int i = 0; i < 2; i++) post_buffer();
    set_cable(getpid(), UNPLUGGED);
    post(IBV_WR_SEND, 1);
    REQUIRE(!has_completion(&a) && !has_completion(&b));

    set_cable(getpid(), WORKING);
    post(IBV_WR_SEND, 2);
    for (uint32_t len = 1; len <= 2; len++) REQUIRE(awaited_status() == IBV_WC_SUCCESS && completion_of(&b).byte_len == len);
}

static void a_waiting_send_ends_with_its_pair(void) {
    post_buffer();
    for (int i = 0; i < 2; i++) post(IBV_WR_SEND, 1);
    ibv_destroy_qp(a.pair);
    post_buffer();
    REQUIRE(has_completion(&b) && !has_completion(&b));
}

static void a_send_that_is_longer_than_the_buffer_fails(void) {
    struct ibv_sge piece = {(uintptr_t)b.memory, 10, b.region->lkey};
    struct ibv_recv_wr request = {.sg_list = &piece, .num_sge = 1}, *bad;
    REQUIRE(ibv_post_recv(b.pair, &request, &bad) == 0);
    post(IBV_WR_SEND, 11);
    REQUIRE(awaited_status() == IBV_WC_REM_INV_REQ_ERR && completion_of(&b).status == IBV_WC_LOC_LEN_ERR);
}

static enum ibv_wc_status send_from_a_new_pair(uint16_t lid) {
    open_end(&a);
    join(&a, b.pair->qp_num, lid);
    post_buffer();
    post(IBV_WR_SEND, 1);
    return awaited_status();
}

static void a_send_to_a_wrong_lid_fails(void) {
    REQUIRE(send_from_a_new_pair(LID + 1) == IBV_WC_RETRY_EXC_ERR);
}

static void a_send_to_an_unconnected_pair_fails(void) {
    open_end(&b);
    REQUIRE(ibv_modify_qp(b.pair, &(struct ibv_qp_attr){.qp_state = IBV_QPS_INIT}, IBV_QP_STATE) == 0);
    REQUIRE(send_from_a_new_pair(LID) == IBV_WC_RETRY_EXC_ERR);
}

static void a_pair_skips_no_state(void) {
    open_end(&a);
    REQUIRE(ibv_modify_qp(a.pair, &(struct ibv_qp_attr){.qp_state = IBV_QPS_RTS}, IBV_QP_STATE) == EINVAL);
}

static long milliseconds(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000 + time.tv_nsec / 1000000;
}

static void a_seventeenth_read_holds_up_a_send(void) {
    REQUIRE(ibv_modify_qp(a.pair, &(struct ibv_qp_attr){.max_rd_atomic = READS + 1}, IBV_QP_MAX_QP_RD_ATOMIC) == EINVAL);
    post_buffer();
    long start = milliseconds();
    for (int i = 0; i <= READS; i++) post(IBV_WR_RDMA_READ, 1);
    post(IBV_WR_SEND, 1);

    // The first read takes two trips, and the send one.
    completion_of(&b);
    REQUIRE(milliseconds() - start >= 3 * DELAY_MS);
}

static void queues_stay_within_the_limit(void) {
    REQUIRE(setrlimit(RLIMIT_MEMLOCK, &(struct rlimit){1 << 20, 1 << 20}) == 0);
    REQUIRE(!ibv_create_cq(domain->context, 1 << 14, NULL, NULL, 0) && errno == ENOMEM);
    REQUIRE(!ibv_create_srq(domain, &(struct ibv_srq_init_attr){.attr.max_wr = 1 << 14}) && errno == ENOMEM);

    // This ring has 512 KiB.
    struct ibv_qp_init_attr wanted = {.send_cq = a.queue, .recv_cq = a.queue, .cap.max_send_wr = 2048, .qp_type = IBV_QPT_RC};
    struct ibv_qp *first = ibv_create_qp(domain, &wanted);
    REQUIRE(first && !ibv_create_qp(domain, &wanted) && errno == ENOMEM);
    ibv_destroy_qp(first);
    REQUIRE(ibv_create_qp(domain, &wanted));
}

static void queues_get_the_sizes_of_nvidias_driver(void) {
    struct ibv_srq_init_attr shared = {.attr.max_wr = 256};
    REQUIRE(ibv_create_srq(domain, &shared) && shared.attr.max_wr == 511);

    // These are UCX's defaults, with which a send takes 320 bytes of a ring of 128 KiB.
    struct ibv_qp_init_attr wanted = {.send_cq = a.queue, .recv_cq = a.queue, .cap = {256, 0, 5, 1, 64}, .qp_type = IBV_QPT_RC};
    REQUIRE(ibv_create_qp(domain, &wanted) && wanted.cap.max_send_wr == 409 && wanted.cap.max_inline_data == 124);

    wanted.cap.max_send_wr = 8192;
    REQUIRE(!ibv_create_qp(domain, &wanted) && errno == EINVAL);
    REQUIRE(!ibv_create_cq(domain->context, 0, NULL, NULL, 0) && errno == EINVAL);
}

// Returns the error of an empty write by `a`.
static int try_post(int pieces, unsigned flags) {
    struct ibv_sge empty[2] = {{0}};
    struct ibv_send_wr request = {.sg_list = empty, .num_sge = pieces, .opcode = IBV_WR_RDMA_WRITE, .send_flags = flags}, *bad;
    return ibv_post_send(a.pair, &request, &bad);
}

static void unsignaled_work_fills_a_queue_until_a_later_completion(void) {
    REQUIRE(try_post(0, IBV_SEND_SIGNALED) == 0);
    for (int i = 1; i < DEPTH; i++) REQUIRE(try_post(0, 0) == 0);
    REQUIRE(try_post(0, 0) == ENOMEM);

    REQUIRE(completion_of(&a).status == IBV_WC_SUCCESS && !has_completion(&a));
    REQUIRE(try_post(0, IBV_SEND_SIGNALED) == 0 && try_post(0, 0) == ENOMEM);
    REQUIRE(completion_of(&a).status == IBV_WC_SUCCESS && try_post(0, 0) == 0);
}

static void a_pair_refuses_work_that_it_is_not_ready_or_made_for(void) {
    REQUIRE(try_post(1, 0) == 0 && try_post(2, 0) == ENOMEM);
    open_end(&a);
    struct ibv_recv_wr request = {.sg_list = &(struct ibv_sge){0}, .num_sge = 1}, *bad;
    REQUIRE(try_post(0, 0) == ENOMEM && ibv_post_recv(a.pair, &request, &bad) == EINVAL);
}

static void what_is_in_use_cannot_be_destroyed(void) {
    struct ibv_srq *shared = ibv_create_srq(domain, &(struct ibv_srq_init_attr){.attr.max_wr = 1});
    struct ibv_qp_init_attr wanted = {.send_cq = b.queue, .recv_cq = b.queue, .srq = shared, .qp_type = IBV_QPT_RC};
    struct ibv_qp *pair = ibv_create_qp(domain, &wanted);
    REQUIRE(ibv_destroy_srq(shared) == EBUSY && ibv_destroy_qp(pair) == 0 && ibv_destroy_srq(shared) == 0);

    REQUIRE(ibv_destroy_cq(a.queue) == EBUSY && ibv_destroy_qp(a.pair) == 0);
    REQUIRE(ibv_destroy_comp_channel(a.channel) == EBUSY && ibv_destroy_cq(a.queue) == 0);
    REQUIRE(ibv_destroy_comp_channel(a.channel) == 0);
}

#ifdef CONNECTX
static void the_driver_does_not_know_how_far_the_program_has_read_a_ring(void) {
    struct ibv_cq_init_attr_ex queue = {.cqe = DEPTH, .channel = a.channel};
    a.queue = ibv_cq_ex_to_cq(mlx5dv_create_cq(domain->context, &queue, NULL));
    struct ibv_qp_init_attr wanted = {.send_cq = a.queue, .recv_cq = a.queue, .cap = {1, 1, 1, 1, 0}, .qp_type = IBV_QPT_RC};
    a.pair = ibv_create_qp(domain, &wanted);
    join(&a, b.pair->qp_num, LID);

    struct mlx5dv_qp sends = {0};
    struct mlx5dv_cq completions = {0};
    struct mlx5dv_obj objects = {.qp = {a.pair, &sends}, .cq = {a.queue, &completions}};
    REQUIRE(mlx5dv_init_obj(&objects, MLX5DV_OBJ_QP | MLX5DV_OBJ_CQ) == 0);

    mlx5dv_set_ctrl_seg(sends.sq.buf, 0, MLX5_OPCODE_NOP, 0, a.pair->qp_num, MLX5_WQE_CTRL_CQ_UPDATE, 1, 0, 0);
    __atomic_store_n(&sends.dbrec[MLX5_SND_DBR], htobe32(1), __ATOMIC_SEQ_CST);
    *(volatile uint64_t *)sends.bf.reg = 1;
    while (((volatile struct mlx5_cqe64 *)completions.buf)->op_own >> 4 == MLX5_CQE_INVALID) sched_yield();
    completions.dbrec[0] = htobe32(1);

    for (int i = 0; i < 5; i++) {
        ibv_req_notify_cq(a.queue, 0);
        await_event(&a);
    }
}
#endif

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
    CASE(a_stopped_process_acknowledges_only_what_it_has_buffers_for),
    CASE(a_send_to_a_killed_process_fails),
    CASE(a_send_to_an_unplugged_process_fails),
    CASE(giving_back_the_source_of_a_read_is_an_early_release),
    CASE(giving_back_the_target_of_a_read_is_an_early_release),
    CASE(deregistering_the_source_of_a_send_is_an_early_release),
    CASE(deregistering_what_a_peer_reads_is_an_early_release),
    CASE(a_poster_may_deregister_a_target_and_then_end_its_pair),
    CASE(freeing_the_source_of_a_send_is_an_early_release),
    CASE(memory_is_free_beside_a_read_after_it_and_behind_a_closed_pair),
    CASE(a_late_read_outlasts_the_retries_and_gets_the_later_bytes),
    CASE(sends_keep_their_order_when_the_cable_returns),
    CASE(a_waiting_send_ends_with_its_pair),
    CASE(a_send_that_is_longer_than_the_buffer_fails),
    CASE(a_send_to_a_wrong_lid_fails),
    CASE(a_send_to_an_unconnected_pair_fails),
    CASE(a_pair_skips_no_state),
    CASE(a_seventeenth_read_holds_up_a_send),
    CASE(queues_stay_within_the_limit),
    CASE(queues_get_the_sizes_of_nvidias_driver),
    CASE(unsignaled_work_fills_a_queue_until_a_later_completion),
    CASE(a_pair_refuses_work_that_it_is_not_ready_or_made_for),
    CASE(what_is_in_use_cannot_be_destroyed),
#ifdef CONNECTX
    CASE(the_driver_does_not_know_how_far_the_program_has_read_a_ring),
#endif
};

static void set_number(const char *name, int number) {
    char text[16];
    snprintf(text, sizeof text, "%d", number);
    setenv(name, text, true);
}

// Without an argument, it lists the cases.
int main(int argc, char **argv) {
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        if (argc == 1) {
            puts(cases[i].name);
        } else if (strcmp(argv[1], cases[i].name) == 0) {
            // A completion that never comes ends the process.
            alarm(120);
            set_number("CARD_RETRY_MS", RETRY_MS);
            if (cases[i].run == a_seventeenth_read_holds_up_a_send) set_number("CARD_DELAY_NS", DELAY_MS * 1000000);
            // `ucrpc perf` gives its baselines no more address space than this.
            setrlimit(RLIMIT_AS, &(struct rlimit){4ul << 30, 4ul << 30});
            connect_ends();
            cases[i].run();
            return 0;
        }
    }
    return argc == 1 ? 0 : 2;
}

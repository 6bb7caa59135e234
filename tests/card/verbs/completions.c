// Completion queues. They store nothing: a poll finds its completions in the send queues and in the lanes.
#include <stdlib.h>
#include <unistd.h>

#include "lane.h"
#include "objects.h"

struct ibv_cq *create_completion_queue(struct ibv_context *context, int size, struct ibv_comp_channel *channel, size_t pinned) {
    if (!pin(context, pinned)) return NULL;
    uint32_t number = take_number(&fabric->inboxes_made, MOST_INBOXES, "completion queues");

    struct completion_queue *queue = allocate(sizeof *queue);
    queue->verbs = (struct ibv_cq){.context = context, .channel = channel, .handle = number, .cqe = size};
    pthread_mutex_init(&queue->lock, NULL);
    queue->inbox = &fabric->inboxes[number];
    queue->event_due = NEVER;
    queue->pinned = pinned;

    if (channel) join_channel(queue);
    return &queue->verbs;
}

EXPORT struct ibv_cq *ibv_create_cq(struct ibv_context *context, int size, void *user, struct ibv_comp_channel *channel,
                                    int vector) {
    if (size <= 0 || size > MOST_COMPLETIONS) return refuse(EINVAL);

    firmware_command(context);
    size_t len = ring_len(size + 1);
    struct ibv_cq *queue = create_completion_queue(context, len - 1, channel, len * COMPLETION_BYTES);
    if (queue) queue->cq_context = user;
    return queue;
}

void destroy_completion_queue(struct ibv_cq *verbs) {
    struct completion_queue *queue = (struct completion_queue *)verbs;
    if (verbs->channel) leave_channel(queue);

    while (queue->lanes) {
        struct outbound *out = queue->lanes;
        queue->lanes = out->next;
        free(out);
    }
    unpin(verbs->context, queue->pinned);
    free(queue);
}

int await_unused(struct ibv_cq *verbs) {
    struct completion_queue *queue = (struct completion_queue *)verbs;
    if (queue->pairs) return errno = EBUSY;
    while (queue->events_acknowledged != queue->events_taken) usleep(1000);
    return 0;
}

DEFAULT int ibv_destroy_cq(struct ibv_cq *queue) {
    if (await_unused(queue)) return EBUSY;
    firmware_command(queue->context);
    destroy_completion_queue(queue);
    return 0;
}

int poll_completions(struct ibv_cq *verbs, int most, struct ibv_wc *completions) {
    struct completion_queue *queue = (struct completion_queue *)verbs;
    pthread_mutex_lock(&queue->lock);
    int found = poll_sends(queue, most, completions);
    found += poll_receives(queue, most - found, completions + found);
    pthread_mutex_unlock(&queue->lock);
    return found;
}

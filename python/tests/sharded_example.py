"""The example in `python/examples/sharded`. `sh xtask/scripts/python.sh sharded` runs these tests."""

import concurrent.futures
import contextlib
import itertools
import random
import subprocess
import sys

import language_model
import pytest
import shards
import torch
import worker
from accelerator import FIRST, LAST
from support import HERE, PATIENCE, Child, listen_address

import ucrpc

TOKENS = torch.arange(8)[None]


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def small_buckets(monkeypatch):
    monkeypatch.setattr(shards, "BUCKET_BYTES", 4096)


def offered(stack, state):
    source = stack.enter_context(contextlib.closing(shards.Source(listen_address("tcp"))))
    return stack.enter_context(source.offering(state))


def model_at(step):
    model = language_model.load(None).requires_grad_(False).eval()
    for it in model.parameters():
        it += step / 10
    return model


def serves(engine, step):
    prediction = engine.predict(TOKENS)
    expected = language_model.logits(model_at(step).bfloat16(), TOKENS)
    return prediction.step == step and torch.equal(prediction.logits, expected)


@pytest.fixture
def engine(stack, small_buckets):
    engine = worker.Worker(model_at(0).bfloat16())
    engine.pull(1, [offered(stack, model_at(1).state_dict())])
    return engine


def before_third_read(monkeypatch, action):
    run, numbers = shards.Read.run, itertools.count(1)

    def act_and_run(read):
        if next(numbers) == 3:
            action()
        run(read)

    monkeypatch.setattr(shards.Read, "run", act_and_run)


def test_workers_follow_fsdp2_until_a_rank_dies(stack, monkeypatch):
    for name, value in {"GLOO_SOCKET_IFNAME": "lo", "OMP_NUM_THREADS": "1", "FATAL_STEP": "3"}.items():
        monkeypatch.setenv(name, value)
    command = [sys.executable, worker.__file__, listen_address("auto")]
    processes = [stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True)) for _ in range(2)]
    for it in processes:
        stack.callback(it.kill)
    addresses = [Child(it).address for it in processes]

    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--local-addr=127.0.0.1"]
    command = [*torchrun, "--nproc-per-node=2", HERE / "sharded_rank.py", *addresses]
    done = subprocess.run(command, capture_output=True, text=True, timeout=10 * PATIENCE)
    assert "the logits of step 2 are equal" in done.stdout and "SIGKILL" in done.stderr, done.stdout + done.stderr

    broken, spared = (ucrpc.Channel(it, timeout=PATIENCE).proxy(worker.Worker, worker.SERVICE) for it in addresses)
    assert spared.predict(TOKENS).step == 2
    with pytest.raises(ucrpc.Unavailable, match="no whole model"):
        broken.predict(TOKENS)
    broken.pull(4, [offered(stack, model_at(4).state_dict())])
    assert serves(broken, 4)


def test_a_worker_that_the_trainer_has_left_behind_refuses_to_serve(engine, stack, monkeypatch):
    source = stack.enter_context(contextlib.closing(shards.Source(listen_address("tcp"))))
    with contextlib.ExitStack() as step, pytest.raises(ucrpc.NotFound, match=r"rank at tcp.* no longer offers"):
        before_third_read(monkeypatch, step.close)
        engine.pull(2, [step.enter_context(source.offering(model_at(2).state_dict()))])
    with pytest.raises(ucrpc.Unavailable):
        engine.predict(TOKENS)

    engine.pull(3, [offered(stack, model_at(3).state_dict())])
    assert serves(engine, 3)


def test_a_prediction_waits_for_a_pull(engine, stack, monkeypatch):
    threads = stack.enter_context(concurrent.futures.ThreadPoolExecutor())
    predictions = []

    def predict():
        predictions.append(threads.submit(serves, engine, 2))
        concurrent.futures.wait(predictions, 0.1)

    before_third_read(monkeypatch, predict)
    engine.pull(2, [offered(stack, model_at(2).state_dict())])
    assert predictions[0].result()


def test_a_prediction_does_not_wait_for_a_rank_before_the_first_read(engine, stack, monkeypatch):
    threads = stack.enter_context(concurrent.futures.ThreadPoolExecutor())
    answers = []
    monkeypatch.setattr(
        ucrpc.Channel, "connect", lambda _: answers.append(threads.submit(serves, engine, 1).result(PATIENCE))
    )

    engine.pull(2, [offered(stack, model_at(2).state_dict())])
    assert answers == [True] and serves(engine, 2)


def test_a_result_that_is_still_leaving_keeps_its_step():
    rank, weight = shards.Rank(), torch.ones(4)
    rank.offers[1] = {"w": shards.Shard.of(weight)}
    [result] = rank.read(1, [shards.Slice("w", ((0, 4),), "float32")])
    weight.zero_()
    assert result.all()


def test_a_rank_refuses_more_than_a_bucket():
    with pytest.raises(ucrpc.InvalidArgument, match="BUCKET_BYTES"):
        shards.Rank().read(1, [shards.Slice("w", ((0, shards.BUCKET_BYTES + 1),), "uint8")])


def test_a_model_that_does_not_fit_leaves_the_old_one_in_service(engine, stack):
    state = model_at(2).state_dict()
    name = "1.layers.1.linear1.bias"
    with pytest.raises(ucrpc.InvalidArgument, match=r"shape \(65,\) in the trainer"):
        engine.pull(2, [offered(stack, state | {name: torch.ones(65)})])
    del state[name]
    with pytest.raises(ucrpc.InvalidArgument, match="0 of the 64 elements"):
        engine.pull(2, [offered(stack, state)])
    assert serves(engine, 1)


@pytest.mark.parametrize("seed", range(10))
def test_any_part_arrives_from_any_sharding_in_bounded_reads(seed, stack, small_buckets, monkeypatch):
    """Two ranks have the halves of each tensor, and a third is a replica."""
    chance = random.Random(seed)
    wholes = {str(it): torch.randn(it) for it in [(), (0, 3), (1,), (2, 9000), (70, 90), (5, 30, 40)]}
    sources, targets = [{}, {}], {}
    for name, whole in wholes.items():
        every = shards.Shard.of(whole)
        boxes = [list(every.place.box), list(every.place.box)]
        if whole.dim():
            dimension = chance.randrange(whole.dim())
            middle = chance.randint(0, whole.shape[dimension])
            boxes[0][dimension], boxes[1][dimension] = (0, middle), (middle, whole.shape[dimension])
        for state, box in zip(sources, boxes, strict=True):
            tensor = every.view(box).contiguous().to(chance.choice(["cpu", FIRST]))
            state[name] = shards.Shard(tensor, shards.Place(every.place.shape, tuple(box)))

        box = tuple((chance.randint(0, size // 3), size - chance.randint(0, size // 3)) for size in whole.shape)
        tensor = torch.zeros(every.view(box).shape, dtype=torch.bfloat16).to(chance.choice(["cpu", LAST]))
        targets[name] = shards.Shard(tensor, shards.Place(every.place.shape, box))

    monkeypatch.setattr(shards.Shard, "of", lambda shard: shard)
    with shards.planned_reads([offered(stack, it) for it in [*sources, sources[0]]], targets) as reads:
        for read in reads:
            assert sum(targets[it.name].view(it.box).nbytes for it in read.slices) <= shards.BUCKET_BYTES
            read.run()
    for name, it in targets.items():
        assert torch.equal(it.tensor.cpu(), wholes[name][tuple(slice(*ends) for ends in it.place.box)].bfloat16())

"""A call that consists of many requests ends by its timeout when its client is cut off."""

from functools import partial

import kvorum
from tests.support.api_model.model.bounds import PROMPT_US, SILENT_NODE_US
from tests.support.api_model.model.history import RECOVERY_US, SECOND, Mismatch
from tests.support.api_model.waiting.scene import waiting_step

# More keys than a bulk call has in flight.
KEYS = [str(number) for number in range(600)]


def _consume(changes):
    with changes:
        list(changes)


def _try_lock(lock, seconds):
    if lock.acquire(timeout=seconds):
        lock.release()


@waiting_step
def cut_off_during_calls(scene):
    """The stopwatch judges each call. This step adds the bound for a client without any node."""
    random, program = scene.random, scene.program
    scene.create_table("atomic")
    (process,) = scene.start_processes([0])
    client, timeout_us = process.client, program.timeout_us
    table, seconds = client.table(scene.name, values=kvorum.JSON), random.choice((0.1, 1, 3))
    # A listing tries the nodes in turn, and ends with the attempt in which it has tried the last.
    attempts = -(-len(client.topology.members) * SILENT_NODE_US // timeout_us)
    long_calls = (
        (partial(table.get_many, KEYS), timeout_us),
        (partial(table.set_many, dict.fromkeys(KEYS, 1)), timeout_us),
        (partial(table.delete_many, KEYS), timeout_us),
        (lambda: list(table.keys()), attempts * timeout_us),
        (lambda: list(table.records()), attempts * timeout_us),
    )
    other_calls = (
        partial(table.update, "key", len),
        partial(table.wait, "missing", timeout_seconds=seconds),
        *[partial(_try_lock, client.lock(scene.name, ttl_seconds=2), seconds)] * 2,
        lambda: _consume(table.changes("reader", timeout_seconds=seconds)),
        lambda: _consume(table.follow("worker", timeout_seconds=seconds)),
        partial(client.create_table, scene.name),
        client.statuses,
        client.consumers,
    )
    round_trip = 2 * (program.plan.delay + program.plan.jitter) + program.plan.disk_delay
    delay_us = random.randrange(random.choice((4 * round_trip, round(seconds * SECOND))))
    outage_us = (attempts + 1) * timeout_us + 2 * PROMPT_US

    def run(call):
        with scene.despite_faults(process):
            call()

    def cut_off():
        program.sleep(delay_us)
        process.stall(outage_us, RECOVERY_US)
        program.sleep(random.randrange(SECOND))
        began, (call, longest_us) = scene.now, random.choice(long_calls)
        run(call)
        if scene.now - began > longest_us + PROMPT_US:
            raise Mismatch(f"timeout exceeded: a long call without a node has lasted from {began}")

    program.together([cut_off, *[partial(run, call) for call in random.sample(other_calls, 4)]])

"""Distributed locks: one holder at a time, increasing tokens, and a turn for every waiter."""

from collections import Counter
from dataclasses import dataclass, field

import kvorum
from kvorum.simulator.exemptions import Exemption
from tests.support.api_model.calls import NATIVE, step
from tests.support.api_model.model.history import SECOND, LockMismatch

# A waiter has had the time to join the queue after this long.
QUEUED_US = SECOND
# A worker that was ahead in the queue, or was just acquiring the lock, can still come first.
OVERTAKES_MAX = 2
LOOP_US = 10 * SECOND
# A job that is likely to meet a fault, if the program has any.
LONG_JOB_US = 8 * SECOND
WAIT_SECONDS = 120
IDLE_OBJECTS_MAX = 2
# "If no client is watching, the lock expires 20 seconds later" than its time to live.
UNWATCHED_US = 20 * SECOND


@dataclass
class Waiter:
    client: object
    since: int
    # The number of its own client's workers that were already waiting.
    threads_ahead: int
    # How often each other worker has acquired the lock since then, or since the last fault.
    overtakes: Counter = field(default_factory=Counter)


class LockModel:
    def __init__(self):
        self.holders = []
        self.token = 0
        self.waiters = {}  # By worker.
        # The time at which the last worker finished.
        self.used_at = 0
        # By client: the lock objects that earlier workers have left, and that later ones may use.
        self.idle_objects = {}
        self.ttls_us = {}  # By lock object.

    @property
    def orphan_us(self):
        """How long the lock can appear to be held after a fault."""
        return max(self.ttls_us.values()) + UNWATCHED_US

    def finish(self, c):
        """Whatever has happened to a lock object, it can acquire the lock on a healthy cluster."""
        for locks in self.idle_objects.values():
            for lock in locks:
                if not lock.acquire(timeout=WAIT_SECONDS):
                    raise LockMismatch(
                        "lock not granted: nobody holds the lock, but acquire() gave up"
                    )
                self.acquired(c, None, lock)
                _release(c, self, lock, c.now)

    def acquired(self, c, worker, lock):
        if any(holder.is_held for holder in self.holders):
            raise LockMismatch("two holders: a lock was acquired while another worker holds it")
        if lock.token <= self.token:
            raise LockMismatch(f"wrong token: {lock.token} follows {self.token}")
        self.holders.append(lock)
        self.token = lock.token
        for waiter in self.waiters.values():
            overtakes = waiter.overtakes
            overtakes[worker] += c.now > waiter.since + QUEUED_US
            # Clients that are restricted to different nodes take turns by node. The worker can
            # then win once more for each waiter that was ahead at this waiter's node.
            others = len(overtakes) - 1 if c.program.plan.only_given else 0
            # Clients take turns too, "about once for each thread that is ahead".
            allowed = OVERTAKES_MAX + max(others, waiter.threads_ahead)
            if overtakes[worker] <= allowed:
                continue
            if not _may_be_delayed(c, waiter.since):
                raise LockMismatch(f"starved: a worker was overtaken {overtakes[worker]} times")
            # The waiter may have lost its place, but a fault explains that only once.
            waiter.since, waiter.overtakes = c.now, Counter()
            waiter.threads_ahead = self.threads_of(waiter.client) - 1

    def threads_of(self, client):
        return sum(waiter.client is client for waiter in self.waiters.values())


@step(NATIVE, weight=0.7)
def work_under_lock(c):
    model = c.program.parts.setdefault("lock", LockModel())
    if not any(model in table.parts.values() for table in c.program.tables.values()):
        c.table.parts["lock"] = model
    idle = model.idle_objects.setdefault(c.client, [])
    ttl_seconds = c.random.choice((1, 1, 2, 30))
    job_us = c.random.choice((0, 20_000, 300_000, 700_000, 3 * SECOND))
    if not (model.holders or model.waiters) and c.chance(0.5):
        job_us = LONG_JOB_US
    worker, end = object(), c.now + LOOP_US
    for _ in range(c.random.choice((1, 1, 3, 15))):
        if c.now >= end:
            break
        if idle and (len(idle) >= IDLE_OBJECTS_MAX or c.chance(0.5)):
            lock = idle.pop()
        else:
            lock = c.client.lock("job", ttl_seconds=ttl_seconds, timeout_seconds=WAIT_SECONDS)
            model.ttls_us[lock] = ttl_seconds * SECOND
        try:
            _take_turn(c, model, worker, lock, job_us)
        finally:
            idle.append(lock)


def _may_be_lost(c, model, lock, since):
    """A holder renews its lock after a third of the time to live, and relies on nine tenths."""
    disturbed_us = c.program.faults_of(c.client).longest_disturbance(since, c.now)
    return c.program.excuse(Exemption.INTERRUPTED_LOCK.when(2 * disturbed_us > model.ttls_us[lock]))


def _may_be_delayed(c, since):
    return c.program.excuse_after_fault(Exemption.DELAYED_LOCK, since)


def _take_turn(c, model, worker, lock, job_us):
    began, is_blocking = c.now, c.chance(0.9)
    was_free = not model.holders and not model.waiters
    model.waiters[worker] = Waiter(c.client, began, model.threads_of(c.client))
    try:
        is_acquired = lock.acquire(blocking=is_blocking)
    except kvorum.LockTimeout:
        if not _may_be_delayed(c, c.now - model.orphan_us):
            raise
        return
    finally:
        del model.waiters[worker]
    if not is_acquired:
        is_unused = not model.holders and not model.waiters and model.used_at < began - SECOND
        if was_free and is_unused and not _may_be_delayed(c, began - model.orphan_us):
            raise LockMismatch("false conflict: a free lock was not acquired")
        return
    try:
        model.acquired(c, worker, lock)
        c.program.sleep(job_us)
        if c.chance(0.5) and not (lock.locked() and lock.owned()):
            raise kvorum.LockLost("locked() or owned() is false")
        lock.check()
    except kvorum.LockLost:
        if not _may_be_lost(c, model, lock, began):
            raise
    finally:
        _release(c, model, lock, began)


def _release(c, model, lock, began):
    if lock in model.holders:
        model.holders.remove(lock)
    model.used_at = c.now
    # "A lock that was lost can be acquired again, with or without a release in between."
    if not lock.is_held and c.chance(0.8) and _may_be_lost(c, model, lock, began):
        return
    try:
        lock.release()
    except kvorum.LockLost:
        if not _may_be_lost(c, model, lock, began):
            raise
    model.used_at = c.now

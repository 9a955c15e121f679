"""A free lock is granted soon and at a small cost, whatever has become of other waiters."""

from contextlib import suppress
from functools import partial

import kvorum
from tests.support.api_model.model import bounds
from tests.support.api_model.model.history import RECOVERY_US, SECOND, LockMismatch
from tests.support.api_model.waiting.scene import Canceled, waiting_step

# The requests in each second of a client that waits, and of the holder and next waiter together.
POLLS_PER_CLIENT = 1
POLLS_OF_THE_NEXT = 8
TICK_US = SECOND // 2


class ContendedLock:
    """Judges the acquisitions of one lock by the times at which its users call and return."""

    def __init__(self, scene, prompt_us):
        self._scene, self._prompt_us = scene, prompt_us
        self.ttl_seconds = scene.random.choice((2, 5))
        self._holders = {}  # The lock objects, with their processes.
        self._waiters = {}  # The lock objects, with their processes and the times of their calls.
        self._token = 0
        self._free_since = scene.now
        self._allowed_delay_us = 0
        self.acquisitions = 0

    def take_turn(self, process, job_us):
        scene = self._scene
        lock = process.client.lock(scene.name, ttl_seconds=self.ttl_seconds)
        self._waiters[lock] = process, scene.now
        self.acquisitions += 1
        try:
            with scene.despite_faults(process), suppress(Canceled), lock:
                if not process.is_dead:
                    self._on_acquired(lock, process)
                    self._hold(lock, process, job_us)
        finally:
            self._waiters.pop(lock, None)

    def _hold(self, lock, process, job_us):
        try:
            self._scene.program.sleep(job_us)
        finally:
            if not process.is_dead:
                del self._holders[lock]
                self._free_since = self._scene.now

    def _on_acquired(self, lock, process):
        now = self._scene.now
        if any(holder.is_held for holder in self._holders):
            raise LockMismatch("two holders: a lock was acquired while another worker holds it")
        if lock.token <= self._token:
            raise LockMismatch(f"wrong token: {lock.token} follows {self._token}")
        first_call = min(since for one, since in self._waiters.values() if not one.is_dead)
        wanted_since = max(self._free_since, first_call)
        if (
            self._scene.program.is_healthy_since(wanted_since)
            and now - wanted_since > self._prompt_us
        ):
            self._allowed_delay_us -= now - wanted_since - self._prompt_us
            if self._allowed_delay_us < 0:
                raise LockMismatch(f"lock not granted: it was free and wanted from {wanted_since}")
        self._holders[lock], self._token, self._free_since = process, lock.token, now
        del self._waiters[lock]

    def allow_one_delay(self, dead=()):
        """Note that waiters have gone. A dead process may also have held the lock."""
        # The delay includes the time of an ordinary handover.
        self._allowed_delay_us += bounds.GONE_WAITERS_US - bounds.PROMPT_US
        if any(process.is_writing or process in self._holders.values() for process in dead):
            self._allowed_delay_us += self.ttl_seconds * SECOND + bounds.LONG_POLL_US
            self._free_since = self._scene.now


@waiting_step
def crowd_at_a_lock(scene):
    """Workers take a lock once each. Some may go away, and a latecomer takes it a few times."""
    random, program = scene.random, scene.program
    workers = random.choice((3, 10, 30, 100))
    clients = min(workers, random.choice((1, 3, 10, 10, 30)))
    nodes = scene.nodes if program.plan.only_given else ()
    late, *processes = scene.start_processes(random.choices(nodes or [0], k=1 + clients))
    lock = ContendedLock(scene, bounds.PROMPT_US + bounds.NON_OWNER_US * bool(nodes))
    first_job_us = random.choice((0, SECOND, 3 * SECOND))
    job_us = random.choice((0, 10_000, 10_000 if workers > 30 else 100_000))
    spread_us = random.choice((1, SECOND))
    accident = random.choice((None, None, "die", "die", "cancel"))
    # A deploy usually meets waiters that have long been waiting.
    accident_us = random.choice(
        (random.randrange(first_job_us + workers * (job_us + 10_000)), first_job_us * 9 // 10)
    )
    share = random.choice((0.3, 0.9, 1))
    lock.take_turn(late, 0)  # This creates the table.
    began = scene.now

    def work(process):
        if accident == "cancel" and random.random() < share:
            scene.cancel_later(accident_us)
        with suppress(Canceled):
            program.sleep(random.randrange(spread_us))
            if not process.is_dead:
                lock.take_turn(process, job_us)

    def have_accident():
        program.sleep(accident_us)
        dead = [one for one in processes if accident == "die" and random.random() < share]
        lock.allow_one_delay(dead)
        closes_connections = random.random() < 0.7
        for process in dead:
            process.die(closes_connections)

    program.together(
        [partial(lock.take_turn, late, first_job_us)]
        + [have_accident] * bool(accident)
        + [partial(work, processes[number % clients]) for number in range(workers)]
    )
    requests = sum(process.requests for process in processes)
    polls = (scene.now - began) * (POLLS_PER_CLIENT * clients + POLLS_OF_THE_NEXT) // SECOND
    is_plain = not (accident or nodes) and program.is_healthy_since(scene.began)
    if is_plain and requests > bounds.REQUESTS_PER_WAITER * workers + polls:
        raise LockMismatch(f"costly lock: {workers} waiters have sent {requests} requests")
    for _ in range(5):
        lock.take_turn(late, 0)


@waiting_step
def elect_a_leader(scene):
    """Follow the manual's recipe through an outage of all candidates. One must lead again."""
    random, program = scene.random, scene.program
    processes = scene.start_processes([0] * random.randint(1, 3))
    locks = {one: one.client.lock(scene.name, ttl_seconds=2) for one in processes}
    options = random.choice(({"blocking": False}, {"timeout": 0.3}, {"blocking_timeout": 0.3}))

    def tick(process):
        with scene.despite_faults(process):
            return locks[process].is_held or locks[process].acquire(**options)

    def elect(since):
        while not any(lock.is_held for lock in locks.values()):
            due = program.faults.healthy_at(since) + 2 * SECOND + 2 * TICK_US + bounds.PROMPT_US
            if scene.now > due and program.is_healthy_since(scene.now - 4 * SECOND):
                raise LockMismatch(f"no leader: nobody was elected from {since}")
            program.together([partial(tick, process) for process in processes])
            if sum(lock.is_held for lock in locks.values()) > 1:
                raise LockMismatch("two holders: there are two leaders")
            program.sleep(TICK_US)

    elect(scene.now)
    outage_us = random.choice((2, 3)) * SECOND
    for process in processes:
        process.stall(outage_us, RECOVERY_US)
    program.sleep(outage_us)
    elect(scene.now + RECOVERY_US)
    for lock in locks.values():
        with suppress(kvorum.LockLost):
            lock.release()

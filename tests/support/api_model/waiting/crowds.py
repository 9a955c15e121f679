"""Many calls on one key, and calls that are canceled. The stopwatch judges their durations."""

from contextlib import suppress
from dataclasses import replace
from functools import partial

import kvorum
from tests.support.api_model.calls import NATIVE, REGISTERED
from tests.support.api_model.model.bounds import PROMPT_US
from tests.support.api_model.model.history import NEVER, SECOND, Mismatch
from tests.support.api_model.waiting.scene import Canceled, waiting_step

BURST = 100
ELEMENTS = 20
# The steps of ``calls/`` that leave nothing behind except for their writes.
INTERRUPTED = (
    "get", "set_value", "put", "delete", "update", "add", "wait", "read", "change", "clear",
    "add_to_counter", "get_many", "write_many", "delete_many", "list_keys", "read_range",
)  # fmt: skip
ASYNCIO_TOO = ("set_value", "put", "delete", "change", "add_to_counter")


class HotKey:
    """A key that the tasks of one asyncio client use. Their writes apply in the order of calls."""

    def __init__(self, scene):
        self._scene, self._type = scene, scene.random.choice((*NATIVE, "set"))
        scene.create_table(self._type)
        (self.process,) = scene.start_processes([0])
        client = self.process.client.asyncio
        if self._type in ("set", "map", "counter"):
            self._elements = getattr(client, f"{self._type}s")(scene.name)["key"]
        self._table = client.table(scene.name, values=kvorum.JSON)
        self._expected = {"set": set(), "map": {}, "counter": 0}.get(self._type)
        self._is_exact = True

    def call(self):
        call = self._read if self._scene.random.random() < 0.1 else self._write()
        with self._scene.despite_faults(self.process):
            try:
                call()
            except kvorum.KvorumError:
                self._is_exact = False
                raise

    def _write(self):
        number, adds = self._scene.random.randrange(ELEMENTS), self._scene.random.random() < 0.5
        if self._type == "set":
            (self._expected.add if adds else self._expected.discard)(number)
            return partial(self._elements.add if adds else self._elements.discard, number)
        if self._type == "map":
            self._expected[str(number)] = value = self._scene.program.new_number()
            return partial(self._elements.change, {str(number): value})
        if self._type == "counter":
            self._expected += number
            return partial(self._elements.add, number)
        self._expected = self._scene.program.new_number()
        return partial(self._table.set, "key", self._expected)

    def _read(self):
        if self._type in ("set", "map", "counter"):
            return self._elements.read()
        # The numbers increase, and overlapping writes can leave siblings.
        return max(self._table.get("key").values, default=None)

    def check(self):
        scene = self._scene
        with scene.despite_faults(self.process):
            actual = self._read()
            is_known = self._is_exact and scene.program.is_healthy_since(scene.began)
            if is_known and actual != self._expected:
                raise Mismatch(f"wrong result: {self._type}: {actual} instead of {self._expected}")


@waiting_step
def burst_on_one_key(scene):
    key = HotKey(scene)
    scene.program.together([key.call] * BURST)
    key.check()


@waiting_step
def steady_rate_across_a_stall(scene):
    """Calls arrive whether or not earlier ones have ended, as in a server."""
    key, random, program = HotKey(scene), scene.random, scene.program
    rate, seconds = random.choice(((50, 3), (200, 3), (400, 2)))

    def call_after(delay_us):
        program.sleep(delay_us)
        key.call()

    def stall():
        program.sleep(SECOND // 4)
        key.process.stall(random.choice((20_000, 100_000, 200_000)), PROMPT_US)

    delays = sorted(random.randrange(seconds * SECOND) for _ in range(rate * seconds))
    program.together([stall, *[partial(call_after, delay) for delay in delays]])
    key.check()


@waiting_step
def interrupt_calls(scene):
    """Cancel ordinary steps, or let their process die, while others use the same record."""
    c, random, program = scene.caller, scene.random, scene.program
    kinds = [kind for kind in INTERRUPTED if c.table.resolution in REGISTERED[kind].types]
    if not kinds:
        return
    (process,) = scene.start_processes([0])
    round_trip = 2 * (program.plan.delay + program.plan.jitter) + program.plan.disk_delay
    callers = []

    def run(kind, is_canceled):
        client = process.client.asyncio if kind in ASYNCIO_TOO else process.client
        callers.append(caller := replace(c, client=client, sent_before=[]))
        is_running = True
        if is_canceled:
            scene.cancel_later(random.randrange(2 * round_trip), lambda: is_running)
        try:
            with suppress(Canceled):
                REGISTERED[kind].run(caller)
        except kvorum.KvorumError:
            if not process.is_dead:
                raise
        finally:
            is_running = False

    def die():
        program.sleep(random.randrange(3 * round_trip))
        process.die(closes_connections=random.random() < 0.5)

    runs = [partial(run, kind, random.random() < 0.5) for kind in random.choices(kinds, k=3)]
    try:
        program.together(runs + [die] * (random.random() < 0.3))
    finally:
        # Requests that were under way can still be applied.
        program.sleep(PROMPT_US)
        process.close()
        for caller in callers:
            for call in caller.sent_before:
                if call.ended == NEVER or process.is_dead:
                    call.is_healthy = False
                    call.over_at = program.faults.healthy_at(scene.now)

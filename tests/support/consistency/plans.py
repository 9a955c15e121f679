"""Draws a cluster, its faults and its calls as plain data. A string such as "ab" names nodes."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Final, NamedTuple

MILLISECOND: Final = 1_000
SECOND: Final = 1_000_000
GLITCH_MS: Final = 20  # A network partition that no node notices, but that makes a node lag.
KEYS: Final = 5  # In each table.
ELEMENTS: Final = "xyz"
# The first writes have reached all owners by this time, and the first fault can begin.
LOADED_AT: Final = SECOND
# The regions of each cluster, as tuples of machines.
SHAPES: Final = (
    (("a",),),
    *[(tuple("abc"),)] * 3,
    *[(tuple("abcde"),)] * 5,
    (tuple("abcdefghi"),),
    (("ab", "cd"),),
    (("ab", "cd", "e"),),
    (("abc", "def", "ghi"),),
    (tuple("abc"), tuple("def")),
    (tuple("abcde"), ("f",)),
)
_VALUE_WRITES: Final = ("put", "put", "put_many", "set", "update", "update", "delete", "touch")
MISUSES: Final = ("update_without_return", "touch_without_lifetime")  # They must change nothing.
_CHANGES: Final = ("add", "add", "add", "remove", "delete", "touch")
WRITES: Final = {
    "siblings": _VALUE_WRITES * 2 + MISUSES,
    "lww": _VALUE_WRITES * 2 + MISUSES,
    "set": _CHANGES,
    "map": _CHANGES,
    "counter": ("add", "add", "add", "delete"),
    "atomic": ("put", "set", "delete"),
}
READS: Final = ("get", "get", "get", "range")
LISTINGS: Final = ("keys", "items")


class Key(NamedTuple):
    table: str  # Each table is named after its type.
    name: str


class Client(NamedTuple):
    node: str  # The client is on this node's side of a network partition.
    crosses: bool = False  # Whether it reaches the other side too.
    is_pinned: bool = False  # Whether it uses only its own node, as an HTTP client does.


class Fault(NamedTuple):
    at: int
    # "kill", "lose power", "new disk", "pause", "start", "partition", "heal", "join" or "leave".
    kind: str
    nodes: str = ""


class Step(NamedTuple):
    kind: str
    key: Key
    element: str = ""
    expires: bool = False


class Task(NamedTuple):
    """Calls that a client makes one after another. The tasks of a client can overlap."""

    at: int
    client: int
    steps: tuple[Step, ...]


@dataclass(frozen=True)
class Scenario:
    seed: int
    regions: tuple[tuple[str, ...], ...]
    tables: tuple[str, ...]
    clients: tuple[Client, ...]
    # The machine of the busiest client, and the error of its clock, which is too small to correct.
    near: str
    skew_us: int
    busiest: int  # This client makes more than half of the calls.
    faults: tuple[Fault, ...] = ()
    tasks: tuple[Task, ...] = ()

    @property
    def machines(self) -> list[str]:
        return [machine for region in self.regions for machine in region]

    @property
    def nodes(self) -> str:
        return "".join(self.machines)

    @property
    def keys(self) -> list[Key]:
        return [Key(table, f"k{number}") for table in self.tables for number in range(KEYS)]

    def region_of(self, node: str) -> str:
        """Return the nodes of a node's region. A node that joins is in the last region."""
        regions = ["".join(region) for region in self.regions]
        return next((nodes for nodes in regions if node in nodes), regions[-1])


def draw_scenario(seed: int) -> Scenario:
    random = Random(f"consistency/{seed}")
    regions = random.choice(SHAPES)
    machines = [machine for region in regions for machine in region]
    nodes = "".join(machines)
    tables = (random.choice(("siblings", "lww")), random.choice(("set", "map", "counter", "lww")))
    if len(regions) == 1 and len(nodes) <= 5 and random.random() < 0.15:
        tables = (tables[0], "atomic")
    # The last node has no pinned client, because it may leave.
    pinned = [Client(random.choice(nodes[:-1] or nodes), is_pinned=True) for _ in range(2)]
    clients = (Client(nodes[-1]), Client(nodes[0]), Client(random.choice(nodes), True), *pinned)
    skew_us = random.choice((0, 0, 200, -200, -200)) * MILLISECOND
    busiest = random.randrange(len(clients))
    near = next(machine for machine in machines if clients[busiest].node in machine)
    empty = Scenario(seed, regions, tuple(dict.fromkeys(tables)), clients, near, skew_us, busiest)
    faults = _draw_faults(random, empty)
    tasks = _Workload(random, empty).draw(faults)
    return replace(empty, faults=tuple(faults), tasks=tuple(tasks))


def _draw_faults(random: Random, scenario: Scenario) -> list[Fault]:
    """Draw one or two outages. Only one machine may lose its disks, so all writes survive."""
    machines, everyone = scenario.machines, scenario.nodes
    faults: list[Fault] = []
    now = LOADED_AT + SECOND // 2

    def add(kind: str, nodes: str = "", then_ms: tuple[int, ...] = (0,)) -> None:
        nonlocal now
        faults.append(Fault(now, kind, nodes))
        now += random.choice(then_ms) * MILLISECOND

    def some(most: int) -> str:
        return "".join(sorted(random.sample(machines, random.randint(1, max(1, most)))))

    lasting = (30, 800, 1500, 1500, 3000)
    if len(everyone) > 1 and random.random() < 0.2:
        may_leave = len(everyone) > 3 and len(scenario.regions) == 1
        move = ("leave", everyone[-1]) if may_leave and random.random() < 0.5 else ("join", "")
        add(*move, then_ms=(2, 20, 300, 700))
    kinds = ["stop", "pause", "power loss"]
    if len(machines) > 1:
        kinds += ["partition", "partition", "partition", "glitch", "stop", "new disk", "mixed"]
    for kind in random.sample(kinds, random.choice((1, 1, 1, 2))):
        if kind == "stop":
            add(random.choice(("kill", "lose power")), some(len(machines) * 2 // 3), lasting)
        elif kind == "pause":
            add("pause", some(len(machines) // 2), (300, 800, 1500, 1500))
        elif kind == "power loss":
            add("lose power", everyone, (100,))
            add("start", everyone.replace(some(1), "") or everyone, (1500, 1500, 4500))
        elif kind == "partition":
            is_regional = len(scenario.regions) > 1 and random.random() < 0.4
            nearby = "".join(sorted({*scenario.near, *some(len(machines) // 3)}))
            cut_off = random.choice((nearby, nearby, some(len(machines) - 1)))
            add("partition", "".join(scenario.regions[0]) if is_regional else cut_off, lasting[1:])
        elif kind == "glitch":
            add("partition", scenario.near, (GLITCH_MS,))
        elif kind == "new disk":
            # One machine misses writes. Of the two that have them, one loses its disks.
            lagging, wiped, *others = random.sample(machines, min(3, len(machines)))
            add("kill", lagging, (800, 1500))
            add("kill", wiped + "".join(others), (30,))
            # One of two machines is a majority, so it can have the only replicas of atomic writes.
            add("new disk" if others or "atomic" not in scenario.tables else "kill", wiped)
            add("start", lagging + wiped, (1500, 1500, 4500))
        else:
            add("partition", some(len(machines) - 1), lasting[:3])
            add(random.choice(("kill", "pause", "lose power")), some(1), lasting[:3])
            add(*random.choice((("heal", ""), ("partition", some(1)))), then_ms=lasting[:3])
        add("heal")
        add("start", everyone, (300, 1500))
    return faults


class _Workload:
    """Draws the calls of a scenario, most of them around the start or the end of a fault."""

    def __init__(self, random: Random, scenario: Scenario) -> None:
        self._random = random
        self._scenario = scenario
        self._clients = range(len(scenario.clients))
        self._tasks: list[Task] = []

    def draw(self, faults: list[Fault]) -> list[Task]:
        random = self._random
        for key in self._scenario.keys:
            self._add(0, random.choice(self._clients), self._write(key, ("set", "add")))
        for at in (200, 400):
            self._crowd(LOADED_AT - at * MILLISECOND)
        self._sweep(LOADED_AT, 0.3, self._write, self._write, self._read)
        times = sorted({fault.at for fault in faults})
        for at, until in zip(times, [*times[1:], times[-1] + 1500 * MILLISECOND], strict=True):
            self._draw_period(at, until, faults)
        return sorted(self._tasks, key=lambda task: task.at)

    def _draw_period(self, at: int, until: int, faults: list[Fault]) -> None:
        random, scenario, read, write = self._random, self._scenario, self._read, self._write
        # Writes are in flight or just acknowledged when the fault strikes.
        is_blackout = Fault(at, "lose power", scenario.nodes) in faults
        before = random.randrange(3000, 6000) if is_blackout else random.randrange(8000)
        self._sweep(at - before, 1 if is_blackout else 0.5, write)
        soon = at + random.choice((1, 20, 150)) * MILLISECOND
        if until - at == GLITCH_MS * MILLISECOND:
            far = [one for one in self._clients if scenario.clients[one].node not in scenario.near]
            self._sweep(at + MILLISECOND, 1, self._store, among=far or self._clients)
            self._sweep(until + MILLISECOND, 1, self._store, read, among=[scenario.busiest])
        elif Fault(at, "heal") in faults and random.random() < 0.5:
            self._sweep(soon, 0.7, read, among=[scenario.busiest])
        elif makers := random.choice(((), (read,), (write, read))):
            self._sweep(soon, 0.7, *makers)
        else:
            self._series(soon)
        for later in range(at + 300 * MILLISECOND, until, 900 * MILLISECOND):
            makers = random.choice(((read,), (read,), (write,), (self._remove,), (write, read)))
            self._sweep(later + random.randrange(300 * MILLISECOND), 0.6, *makers)

    def _sweep(
        self, at: int, share: float, *makers: Callable[[Key], Step], among: Sequence[int] = ()
    ) -> None:
        """Let one client call a share of the keys at once."""
        random, scenario = self._random, self._scenario
        client = random.choice(among or (*self._clients, *[scenario.busiest] * 4))
        for key in scenario.keys:
            if random.random() < share:
                self._add(at, client, *(make(key) for make in makers))
        if makers[-1] == self._read:
            listing = Step(random.choice(LISTINGS), Key(random.choice(scenario.tables), ""))
            self._add(at, client, listing)

    def _crowd(self, at: int) -> None:
        """Let all clients write one key at almost the same time."""
        key = self._random.choice(self._scenario.keys)
        kinds = self._random.choice((("update", "add"), ("touch", "delete")))
        self._add(at - 50 * MILLISECOND, 0, self._write(key, ("set", "add")))
        for client in self._clients:
            self._add(at + self._random.randrange(500), client, self._write(key, kinds))
        self._add(at + 50 * MILLISECOND, 0, self._read(key))

    def _series(self, at: int) -> None:
        """Let one client write keys twice, without waiting for the first write."""
        random = self._random
        client, gap = random.choice(self._clients), random.choice((0, 100, 700)) * MILLISECOND
        for key in random.sample(self._scenario.keys, KEYS):
            first = self._store(key)
            second = self._store(key)._replace(element=first.element)
            self._add(at, client, first)
            self._add(at + gap, client, second, self._read(key))

    def _add(self, at: int, client: int, *steps: Step) -> None:
        self._tasks.append(Task(at, client, steps))

    def _write(self, key: Key, kinds: tuple[str, ...] = ()) -> Step:
        random = self._random
        possible = [kind for kind in WRITES[key.table] if kind in kinds] or WRITES[key.table]
        expires = key.table != "counter" and random.random() < 0.4
        return Step(random.choice(possible), key, random.choice(ELEMENTS), expires)

    def _store(self, key: Key) -> Step:
        return self._write(key, ("put", "set", "add"))

    def _remove(self, key: Key) -> Step:
        return self._write(key, ("delete", "remove"))

    def _read(self, key: Key) -> Step:
        return Step(self._random.choice(READS), key)

"""Clients that read, write and delete keys that others have, too, and what that comes to.

``python -m tests.support.processes.updates ADDRESSES NAME KEYS WRITES BYTES`` makes so many writes a second
until standard input ends, each over what it has just read; one in ten is a delete. Two of these
processes may write the same keys at once: who does not see the other's write does not replace it.
"""

import sys
import threading
import time
from functools import partial
from random import Random
from select import select

import kvorum
from tests.support.network.cluster import NetworkCluster
from tests.support.processes.traffic import Program, tell
from tests.support.replica_comparison import Wanted

THREADS = 8  # Each has keys of its own, so that no process is at odds with itself.
DELETED_SHARE = 0.1


def value_of(mark: str, size: int) -> str:
    """The value that stands for a mark: so long, if the mark is not longer."""
    return mark + "." * (size - len(mark))


def joined(base: Wanted, *sides: Wanted) -> Wanted:
    """What the keys hold after all sides have written over ``base`` without seeing each other."""
    result = dict(base)
    for key in dict.fromkeys(key for side in sides for key in side):
        found = [side[key] for side in sides if key in side]
        known = [each for each in found if each is not None]
        result[key] = [value for each in known for value in each] if known == found else None
    return result


class Updates(Program):
    """Such a process on a client's host, and what its requests have come to so far."""

    def __init__(
        self, cluster: NetworkCluster, host: str, keys: int, writes: float, size: int
    ) -> None:
        numbers = map(str, (keys, writes, size))
        command = [*cluster.hosts.enter(host), sys.executable, "-m", __name__]
        super().__init__(
            [*command, ",".join(cluster.near(host)), host, *numbers],
            cluster.folder / f"{host}.told",
        )
        self._size = size

    @property
    def left(self) -> Wanted:
        """What each key was left with: a value, or nothing; None if a write to it has failed."""
        left: Wanted = {}
        for each in self.requests:
            key, _, mark = each.key.partition(" ")
            if each.kind == "get" or (key in left and left[key] is None):
                continue
            value = [value_of(mark, self._size)] if mark else []
            left[key] = None if each.error else value
        return left


def work(addresses: str, name: str, place: int, keys: int, pause: float, size: int) -> None:
    """Update the keys of one thread until standard input ends."""
    random = Random(f"{name} {place}")
    due = time.monotonic() + pause * random.random()  # Else all threads would ask at once.
    number = 0
    with kvorum.connect(addresses, timeout_seconds=5.0) as client:
        table = client.table("default")
        while not select([sys.stdin], [], [], max(due - time.monotonic(), 0))[0]:
            due = max(due + pause, time.monotonic() - 1.0)  # What is late is not all made up for.
            number += 1
            key = f"key-{random.randrange(keys // THREADS) * THREADS + place}"
            seen: list[bytes] = []
            tell("get", key, lambda key=key, seen=seen: seen.append(table.get(key).context))
            if not seen:
                continue
            if random.random() < DELETED_SHARE:
                tell("delete", key, partial(table.delete, key, seen[0]))
                continue
            mark = f"{name}-{place}-{number}"
            value = value_of(mark, size).encode()
            tell("put", f"{key} {mark}", partial(table.put, key, value, context=seen[0]))


def main(addresses: str, name: str, keys: str, writes: str, size: str) -> None:
    for place in range(THREADS):
        pause = THREADS / float(writes)
        arguments = (addresses, name, place, int(keys), pause, int(size))
        threading.Thread(target=work, args=arguments).start()


if __name__ == "__main__":
    main(*sys.argv[1:])

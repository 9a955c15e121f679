"""Clients that read, overwrite and delete shared keys, and the values that should result.

``python -m tests.support.processes.updates ADDRESSES NAME KEYS WRITES BYTES`` makes WRITES writes
per second until standard input is closed. Each write uses the context of a preceding read, and one
in ten is a delete. Two of these processes may write the same keys concurrently. A write that has
not seen the other process's write does not replace it.
"""

import sys
import threading
import time
from functools import partial
from random import Random
from select import select

import kvorum
from tests.support.network.cluster import NetworkCluster
from tests.support.processes.traffic import Program, run_and_report
from tests.support.replica_comparison import Wanted

THREADS = 8  # Each thread has its own keys, so that a process never conflicts with itself.
DELETED_SHARE = 0.1


def value_of(mark: str, size: int) -> str:
    """Return the value for ``mark``, padded to at least ``size`` characters."""
    return mark + "." * (size - len(mark))


def joined(base: Wanted, *sides: Wanted) -> Wanted:
    """Return the expected values after all ``sides`` have concurrently overwritten ``base``."""
    result = dict(base)
    for key in dict.fromkeys(key for side in sides for key in side):
        outcomes = [side[key] for side in sides if key in side]
        known = [values for values in outcomes if values is not None]
        result[key] = [value for values in known for value in values] if known == outcomes else None
    return result


class Updates(Program):
    """An updating process on a client host, and the outcomes of its requests so far."""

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
        """Each key's final values: an empty list if it was deleted, None if a write failed."""
        left: Wanted = {}
        for request in self.requests:
            key, _, mark = request.key.partition(" ")
            if request.kind == "get" or (key in left and left[key] is None):
                continue
            value = [value_of(mark, self._size)] if mark else []
            left[key] = None if request.error else value
        return left


def work(addresses: str, name: str, thread_index: int, keys: int, pause: float, size: int) -> None:
    """Update one thread's keys until standard input is closed."""
    random = Random(f"{name} {thread_index}")
    # Stagger the threads, so that they do not all send at once.
    due = time.monotonic() + pause * random.random()
    number = 0
    with kvorum.connect(addresses, timeout_seconds=5.0) as client:
        table = client.table("default")
        while not select([sys.stdin], [], [], max(due - time.monotonic(), 0))[0]:
            # After a stall, catch up by at most one second.
            due = max(due + pause, time.monotonic() - 1.0)
            number += 1
            key = f"key-{random.randrange(keys // THREADS) * THREADS + thread_index}"
            seen: list[bytes] = []
            run_and_report(
                "get", key, lambda key=key, seen=seen: seen.append(table.get(key).context)
            )
            if not seen:
                continue
            if random.random() < DELETED_SHARE:
                run_and_report("delete", key, partial(table.delete, key, seen[0]))
                continue
            mark = f"{name}-{thread_index}-{number}"
            value = value_of(mark, size).encode()
            run_and_report("put", f"{key} {mark}", partial(table.put, key, value, context=seen[0]))


def main(addresses: str, name: str, keys: str, writes: str, size: str) -> None:
    for thread_index in range(THREADS):
        pause = THREADS / float(writes)
        arguments = (addresses, name, thread_index, int(keys), pause, int(size))
        threading.Thread(target=work, args=arguments).start()


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Clients that keep writing while a test injects faults, and then check the acknowledged writes.

    with Writers(cluster, count=2) as writers:
        cluster.processes["b"].kill()
        time.sleep(1)
    writers.check_promises()

Every write uses a new key, so each acknowledged value must be read back unchanged.
"""

import threading
from functools import partial
from itertools import count
from typing import Self

import kvorum
from kvorum.model.quorum import DurabilityName
from tests.support.processes.cluster import RunningCluster
from tests.support.waiting import wait_until

PAUSE_SECONDS = 0.002
LEVELS = ["memory", "os", "disk"]
LOCAL_READ_KEYS = 1_000  # The maximum number of keys in one local read.
_numbers = count(1)  # Gives each ``Writers`` object its own key prefix.


class Writers:
    """Threads that each write through their own client for the duration of the ``with`` block."""

    def __init__(
        self,
        cluster: RunningCluster,
        count: int = 2,
        durability: DurabilityName = "one",
        timeout_seconds: float = 10.0,
    ) -> None:
        self._cluster = cluster
        self._durability: DurabilityName = durability
        self._timeout_seconds = timeout_seconds
        self._prefix = f"key-{next(_numbers)}"
        self._stopped = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(number,), name=f"writer-{number}")
            for number in range(count)
        ]
        self.written: dict[str, kvorum.Stored] = {}  # The acknowledged writes.
        self.failed: list[kvorum.KvorumError] = []

    def _write(self, writer: int) -> None:
        with self._cluster.connect(timeout_seconds=self._timeout_seconds) as client:
            table = client.table("default")
            number = 0
            while not self._stopped.is_set():
                number += 1
                key = f"{self._prefix}-{writer}-{number}"
                try:
                    self.written[key] = table.put(
                        key, value_of(key), durability=self._durability, retry=True
                    )
                except kvorum.KvorumError as error:
                    self.failed.append(error)
                self._stopped.wait(PAUSE_SECONDS)

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()

    def wait_for(self, more: int) -> None:
        """Wait until ``more`` additional writes have been acknowledged."""
        wanted = len(self.written) + more
        while (done := len(self.written)) < wanted:
            wait_until(partial(self._has_more_than, done), "no write succeeds")

    def _has_more_than(self, count: int) -> bool:
        return len(self.written) > count

    def check_promises(self, level: str = "os") -> None:
        """Check that each owner has the writes that it acknowledged at ``level`` or higher.

        Also check that gets return every acknowledged write.

        Each owner is checked with local reads. A get through it would prove nothing, because after
        an unclean stop its own replica does not count until it has caught up. To keep other nodes
        from repairing the replica before the check, disable repair with ``broken_node``.
        """
        assert self.written
        enough = LEVELS[LEVELS.index(level) :]
        with self._cluster.connect() as client:
            for name, node in self._cluster.processes.items():
                promised = [
                    key
                    for key, stored in self.written.items()
                    for ack in stored.acks
                    if ack.member == node.member.id and ack.level in enough and not ack.fallback
                ]
                for batch in _batched(promised, LOCAL_READ_KEYS):
                    copies = client.local_get_many("default", batch, node=name)
                    for key, copy in zip(batch, copies, strict=True):
                        text = f"{name} acknowledged {key}, but does not have it"
                        # A retried put that two nodes coordinated may appear as two identical
                        # siblings.
                        assert {*copy.values} == {value_of(key)}, f"{text}: {self.written[key]}"
            keys = list(self.written)
            for key, result in zip(keys, client.table("default").get_many(keys), strict=True):
                assert result.values == (value_of(key),), f"{key} is lost: {self.written[key]}"


def _batched(keys: list[str], size: int) -> list[list[str]]:
    return [keys[at : at + size] for at in range(0, len(keys), size)]


def value_of(key: str) -> bytes:
    return key.encode() * 5

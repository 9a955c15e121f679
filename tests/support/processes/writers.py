"""Clients that go on writing while a test harms the cluster, and know what was promised to them.

    with Writers(cluster, count=2) as writers:
        cluster.processes["b"].kill()
        time.sleep(1)
    writers.check_promises()

Every write has a key of its own, so that whatever was acknowledged must be read back as it is.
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
LOCAL_READ_KEYS = 1_000  # as many as one local read may ask for
_numbers = count(1)  # of writers, none of which has a key of another's


class Writers:
    """Threads with a client each; they write from the start of the block to its end."""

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
        self._over = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(number,), name=f"writer-{number}")
            for number in range(count)
        ]
        self.written: dict[str, kvorum.Stored] = {}  # acknowledged
        self.failed: list[kvorum.KvorumError] = []

    def _write(self, writer: int) -> None:
        with self._cluster.connect(timeout_seconds=self._timeout_seconds) as client:
            table = client.table("default")
            number = 0
            while not self._over.is_set():
                number += 1
                key = f"{self._prefix}-{writer}-{number}"
                try:
                    self.written[key] = table.put(
                        key, value_of(key), durability=self._durability, retry=True
                    )
                except kvorum.KvorumError as error:
                    self.failed.append(error)
                self._over.wait(PAUSE_SECONDS)

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()

    def wait_for(self, more: int) -> None:
        """Until so many writes more have been acknowledged."""
        wanted = len(self.written) + more
        while (done := len(self.written)) < wanted:
            wait_until(partial(self._has_more_than, done), "no write succeeds")

    def _has_more_than(self, count: int) -> bool:
        return len(self.written) > count

    def check_promises(self, level: str = "os") -> None:
        """Each owner itself has what it acknowledged at ``level`` or better; gets find all of it.

        What a node has is read at that node alone. A get through it would show nothing: after an
        unclean stop its own copy does not count until it has caught up. Where it must not have
        been filled up by others meanwhile, let the nodes be ones that never are (``broken_node``).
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
                for some in _batched(promised, LOCAL_READ_KEYS):
                    copies = client.local_get_many("default", some, node=name)
                    for key, copy in zip(some, copies, strict=True):
                        text = f"{name} acknowledged {key}, has it not"
                        # A put that two nodes have written may stand beside itself.
                        assert {*copy.values} == {value_of(key)}, f"{text}: {self.written[key]}"
            keys = list(self.written)
            for key, found in zip(keys, client.table("default").get_many(keys), strict=True):
                assert found.values == (value_of(key),), f"{key} is lost: {self.written[key]}"


def _batched(keys: list[str], size: int) -> list[list[str]]:
    return [keys[at : at + size] for at in range(0, len(keys), size)]


def value_of(key: str) -> bytes:
    return key.encode() * 5

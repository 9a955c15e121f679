"""Real nodes that break a rule on purpose, to show that the tests which guard it can fail.

``break_nodes`` makes every node that the test starts from then on break the rules named, by the
one hook that Python gives a process before its program begins, a module called ``sitecustomize``.
"""

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

import pytest
import structlog

from kvorum.protocol.anti_entropy.sessions import AntiEntropy
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.hints.handoff import Handoff
from kvorum.protocol.node import Node
from kvorum.protocol.replicas.partition_state import Partitions
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.storage import store
from kvorum.storage.wal import WalSyncTicket

ROOT = Path(__file__).parents[3]
NAMES: Final = "KVORUM_TEST_BREAKS"


def never_fills_up() -> None:
    """Neither exchange nor fallbacks bring a store what it has missed."""
    AntiEntropy.on_due = lambda *_: None
    Handoff._step = lambda *_: 0


def owes_nothing() -> None:
    """A store that begins with nothing takes itself for whole."""
    honest = Partitions.await_members
    Partitions.await_members = lambda self, partition, members: honest(self, partition, ())


def never_syncs_its_log() -> None:
    """It says that all is on disk as soon as the kernel has it."""
    honest = WalSyncTicket.run

    def run(self: WalSyncTicket) -> None:
        self._files.clear()
        honest(self)

    WalSyncTicket.run = run


def hears_no_acks() -> None:
    """What it coordinates is on all owners, and it never learns that."""
    PutCoordinator.on_ok = lambda *_: None


def stumbles_over_two_keys() -> None:
    """One key is more than the code can take, another breaks an invariant."""
    honest = Node.on_client

    def on_client(self: Node, client: ClientChannel, payload: bytes) -> None:
        if b"key of a fault" in payload:
            raise RuntimeError("a fault\nin two lines")
        assert b"key of the end" not in payload
        honest(self, client, payload)

    Node.on_client = on_client


def reads_its_log_for_ever() -> None:
    """As one does for a while that has much to read."""

    def replay(*_: object) -> NoReturn:
        structlog.get_logger("kvorum").info("reading")
        while True:
            time.sleep(0.01)

    store.replay = replay


def looks_at_its_files_often() -> None:
    """It takes over a new certificate sooner than others do."""
    from kvorum.server.tls import node_identity

    node_identity.FILE_CHECK_SECONDS = 0.2


BREAKS: dict[str, Callable[[], None]] = {
    each.__name__: each
    for each in (
        never_fills_up,
        owes_nothing,
        never_syncs_its_log,
        hears_no_acks,
        stumbles_over_two_keys,
        reads_its_log_for_ever,
        looks_at_its_files_often,
    )
}


def break_nodes(monkeypatch: pytest.MonkeyPatch, folder: Path, *names: str) -> None:
    """Let nodes begin with these breaks; ``folder`` is the test's own."""
    assert set(names) <= set(BREAKS)
    hook = folder / "sitecustomize.py"
    hook.write_text("from tests.support.processes.broken_node import begin\n\nbegin()\n")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, (folder, ROOT, ROOT / "src"))))
    monkeypatch.setenv(NAMES, " ".join(names))


def begin() -> None:
    """What such a node does before anything else."""
    for name in os.environ[NAMES].split():
        BREAKS[name]()

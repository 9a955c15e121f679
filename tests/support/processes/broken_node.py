"""Deliberate defects for real nodes, to show that the tests which should detect them can fail.

``break_nodes`` injects the named defects into every node that the test starts afterwards. It uses a
``sitecustomize`` module, which Python imports before it runs the program.
"""

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

import pytest
import structlog

import kvorum
from kvorum.features.listing.key_scans import KeyScans
from kvorum.protocol.anti_entropy.sessions import AntiEntropy
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.hints.handoff import Handoff
from kvorum.protocol.node import Node
from kvorum.protocol.replicas.partition_state import Partitions
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.storage import store
from kvorum.storage.migrations.chunks import Progress
from kvorum.storage.wal import WalSyncTicket

ROOT = Path(__file__).parents[3]
NAMES: Final = "KVORUM_TEST_BREAKS"


def disable_repair() -> None:
    """Disable anti-entropy and hinted handoff, so that missed writes are never delivered."""
    AntiEntropy.on_due = lambda *_: None
    Handoff._step = lambda *_: 0


def skip_catch_up() -> None:
    """Make a node with an empty store consider itself caught up."""
    original = Partitions.await_members
    Partitions.await_members = lambda self, partition, members: original(self, partition, ())


def never_syncs_its_log() -> None:
    """Report writes as synced to disk as soon as the kernel has them."""
    original = WalSyncTicket.run

    def run(self: WalSyncTicket) -> None:
        self._files.clear()
        original(self)

    WalSyncTicket.run = run


def ignore_acks() -> None:
    """Make a coordinator ignore the acks for its puts, although the replicas store them."""
    PutCoordinator.on_ok = lambda *_: None


def fail_on_two_keys() -> None:
    """Raise an unexpected exception for one key, and violate an assertion for another."""
    original = Node.on_client

    def on_client(self: Node, client: ClientChannel, payload: bytes) -> None:
        if b"key of a fault" in payload:
            raise RuntimeError("a fault\nin two lines")
        assert b"key of the end" not in payload
        original(self, client, payload)

    Node.on_client = on_client


def fail_in_key_listings() -> None:
    """Raise an unexpected exception in the background task that lists keys."""
    KeyScans._read_chunk = lambda *_: 1 / 0


def replay_wal_forever() -> None:
    """Make the replay of the write-ahead log never finish, to imitate a very long recovery."""

    def replay(*_: object) -> NoReturn:
        structlog.get_logger("kvorum").info("reading")
        while True:
            time.sleep(0.01)

    store.replay = replay


def poll_certificate_often() -> None:
    """Check for a new TLS certificate more often than a normal node does."""
    from kvorum.server.tls import node_identity

    node_identity.FILE_CHECK_SECONDS = 0.2


def use_small_shards() -> None:
    """Give a stream one shard for every two partitions, so that a small cluster has several."""
    from kvorum.dynamodb.operations.streams import shard_order

    shard_order.SHARD_PARTITIONS = 2


def convert_forever() -> None:
    """Stop a conversion at its first commit, as if the store were very large."""
    on_written = Progress.on_written

    def stuck(self: Progress, rows: int) -> None:
        on_written(self, rows)
        while rows:
            time.sleep(1)

    Progress.on_written = stuck


BREAKS: dict[str, Callable[[], None]] = {
    each.__name__: each
    for each in (
        disable_repair,
        skip_catch_up,
        never_syncs_its_log,
        ignore_acks,
        fail_on_two_keys,
        fail_in_key_listings,
        replay_wal_forever,
        convert_forever,
        poll_certificate_often,
        use_small_shards,
    )
}
# These defects patch modules of the compiled build, so their nodes must run as pure Python.
PURE_ONLY: Final = {"never_syncs_its_log", "ignore_acks", "fail_on_two_keys", "replay_wal_forever"}


def break_nodes(monkeypatch: pytest.MonkeyPatch, folder: Path, *names: str) -> None:
    """Inject the named defects into nodes started from now on. ``folder`` holds the hook."""
    assert set(names) <= set(BREAKS)
    hook = folder / "sitecustomize.py"
    hook.write_text("from tests.support.processes.broken_node import begin\n\nbegin()\n")
    build = ROOT / "src" if PURE_ONLY & set(names) else Path(kvorum.__file__).parents[1]
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, (folder, ROOT, build))))
    monkeypatch.setenv(NAMES, " ".join(names))


def begin() -> None:
    """Apply the defects. The generated ``sitecustomize`` module calls this when a node starts."""
    for name in os.environ.get(NAMES, "").split():  # Clients start without the variable.
        BREAKS[name]()

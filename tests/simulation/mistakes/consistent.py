"""Deliberate mistakes after which the system is wrong, but agrees with itself.

A checker catches them only if it takes its expectation from the calls and the injected faults.
"""

from typing import Any

from kvorum.client.ops.requests import Put
from kvorum.features.atomic import mutations
from kvorum.model.quorum import Resolution
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas import version_writer
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.wire.client_frames import READ_FIRST
from tests.simulation.mistakes.core import Patch, caught_by
from tests.support.plans import draw_atomic


@caught_by("hint shed", seed=171)
def stores_hints_without_their_quorum(patch: Patch) -> None:
    original = Hints.keep_hint

    def keep_hint(self: Hints, key: bytes, owner: int, w: int, disks: int, copy: bytes) -> int:
        return original(self, key, owner, 1, 0, copy)

    patch.setattr(Hints, "keep_hint", keep_hint)


@caught_by("expiry", seed=2)
def misreads_the_clocks_of_its_peers(patch: Patch) -> None:
    original = PeerClocks.on_response

    def on_response(self: PeerClocks, member: int, asked_at: int, wall: int, *_: int) -> None:
        original(self, member, asked_at, wall - 60 * SECOND)

    patch.setattr(PeerClocks, "on_response", on_response)


@caught_by("misplaced")
def writes_under_another_key(patch: Patch) -> None:
    original = Put.__init__

    def init(self: Put[Any], *arguments: Any) -> None:
        original(self, *arguments)
        self.partition_key = self.partition_key.upper()

    patch.setattr(Put, "__init__", init)


@caught_by("misplaced", seed=2)
def lets_the_last_write_win_in_a_table_with_siblings(patch: Patch) -> None:
    class Confused:
        def __getattr__(self, name: str) -> Resolution:
            return Resolution.SIBLINGS if name == "LWW" else Resolution[name]

    patch.setattr(version_writer, "Resolution", Confused())


@caught_by("strange value")
def client_truncates_values(patch: Patch) -> None:
    original = Put.__init__

    def init(self: Put[Any], *arguments: Any) -> None:
        original(self, *arguments)
        self.value = self.value[:-1]

    patch.setattr(Put, "__init__", init)


@caught_by("unseen destroyed")
def client_sends_every_put_as_a_set(patch: Patch) -> None:
    original = Put.__init__

    def init(self: Put[Any], *arguments: Any) -> None:
        original(self, *arguments)
        self.flags, self.context = self.flags | READ_FIRST, b""

    patch.setattr(Put, "__init__", init)


@caught_by("not atomic", draw=draw_atomic)
def expires_atomic_values_that_have_no_time_to_live(patch: Patch) -> None:
    original = mutations.pack_value

    def pack_value(dot: bytes, index: int, expiry: int, put_id: bytes, *rest: Any) -> bytes:
        is_delete = rest[0]
        return original(dot, index, 0 if is_delete else EPOCH + 2 * SECOND, put_id, *rest)

    patch.setattr(mutations, "pack_value", pack_value)

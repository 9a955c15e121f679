"""The put coordinator's quorum counting, compared with a simple model under random failures.

A put must count each node once, count fallback nodes only in a sloppy quorum, and respond neither
too early nor too late. Fallback nodes complete a quorum only once no further owner is expected.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.client.results import Stored
from kvorum.model.quorum import disk_acks_needed
from kvorum.wire.batch_client import OP_GET, OP_HINT, OVERLOADED, UNWRITABLE
from tests.support.fakes.recording import OneNode, Unknown

ACTIONS = ("ok", "ok and mark", "unwritable", "overloaded", "lose", "silence", "back")
steps = st.lists(st.tuples(st.integers(0, 9), st.sampled_from(ACTIONS)), max_size=24)


class Put:
    """A put coordinated by member 1, which owns the key. The cluster has 6 nodes and n=3."""

    def __init__(self, w: int, durability: int, sloppy: bool, absent: set[int]) -> None:
        self.harness = OneNode(count=6)
        key = next(
            b"%d" % number
            for number in range(1000)
            if 1 in self.harness.ring.owners_of_engine_key(self.harness.key(b"%d" % number))
        )
        self.owners = self.harness.ring.owners_of_engine_key(self.harness.key(key))
        self.members = [member for member in self.harness.others if member not in absent]
        if self.members:
            self.harness.connect(*self.members)
        self.harness.put(key=key, w=w, durability=durability, sloppy=int(sloppy))
        self.needed = disk_acks_needed(durability, w)
        self.w = w
        self.acked = {1}
        self.on_disk: set[int] = set()
        # The owners that have been asked, and have neither responded nor failed.
        self.expected = set(self.owners) & set(self.members)
        self.outcome: object = None

    def collect_outcome(self) -> None:
        for payload in self.harness.client.outcomes():
            assert self.outcome is None, "the put responded twice"
            self.outcome = payload[1]

    @property
    def has_quorum(self) -> bool:
        if self.expected and len(self.acked & set(self.owners)) < self.w:
            return False
        return len(self.acked) >= self.w and len(self.acked & self.on_disk) >= self.needed

    def step(self, choice: int, action: str) -> None:
        harness = self.harness
        if action == "back":
            disconnected = [m for m in harness.others if not harness.env.links[m].connected]
            if disconnected:
                harness.connect(disconnected[choice % len(disconnected)])
            return
        pending = [member for member in harness.others if harness.asked(member)]
        if not pending:
            return
        member = pending[choice % len(pending)]
        self.expected.discard(member)
        if action.startswith("ok"):
            harness.accepts(member)
            self.acked.add(member)
            if action == "ok and mark":
                harness.marks(member)
                self.on_disk.add(member)
        elif action == "lose":
            harness.disconnect(member)
        elif action == "silence":
            for batch in list(harness.env.links[member].in_flight):
                for handler in batch.handlers:
                    handler.on_overdue(member)
        else:
            status = UNWRITABLE if action == "unwritable" else OVERLOADED
            harness.answers(member, (status, b"no"))


@pytest.mark.parametrize("sloppy", [True, False])
@given(
    st.integers(1, 3), st.sampled_from((0, 1, 2, 3)), st.sets(st.integers(2, 6), max_size=3), steps
)
def test_put_responds_exactly_when_the_write_quorum_is_reached(
    sloppy: bool, w: int, durability: int, absent: set[int], steps: list[tuple[int, str]]
) -> None:
    put = Put(w, durability, sloppy, absent)
    put.collect_outcome()
    if put.outcome is not None and not isinstance(put.outcome, Stored):
        eligible = [m for m in put.members if sloppy or m in put.owners]
        assert 1 + len(eligible) < w, "rejected although enough nodes are alive"
        sent = [entry.op for member in put.members for entry in put.harness.asked(member)]
        assert set(sent) <= {OP_GET}, (
            "a rejected put was replicated"
        )  # The coordinator may read the key first.
        return
    for choice, action in steps:
        put.step(choice, action)
        put.collect_outcome()
        for member in put.harness.others:
            entries = put.harness.asked(member)
            assert len(entries) <= 1, "a node has two pending requests"
            if member not in put.owners:
                assert sloppy or not entries, "a strict put contacted a fallback node"
                assert all(entry.op == OP_HINT for entry in entries)
        if isinstance(put.outcome, Stored):
            assert put.has_quorum, "the put has not waited for an owner"
            members = [ack.member for ack in put.outcome.acks]
            assert len(set(members)) == len(members) >= w
            assert set(members) <= put.acked
            assert put.outcome.fallbacks_acked == len(set(members) - set(put.owners))
            assert put.outcome.primaries_acked == len(set(members) & set(put.owners))
            assert put.outcome.on_disk >= put.needed
            return
        assert not put.has_quorum, "no response although the quorum was reached"
        if put.outcome is not None:
            assert isinstance(put.outcome, Unknown)
            return

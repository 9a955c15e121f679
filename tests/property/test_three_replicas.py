"""Three replicas of one key, compared with an explicit causal history under writes and faults.

The model has no version vectors. A replica is the set of all writes that it has received, and a
context is also a set of writes. A write is live if no other write in the set has seen it. The
replicas use the real versioning and merging code (``tests/support/fakes/replicas.py``), and must
match the model exactly after every step. This is stricter than checking for lost or resurrected
writes, because it also detects a context that covers a write that its client has not seen.
"""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from kvorum.model.records.causal_context import context_dots
from kvorum.model.records.merge import dot_set_of, merge, values_by_dot
from kvorum.model.records.record import Value, supersedes
from tests.support.fakes.replicas import OneReplica
from tests.support.records import dots_of

NOTHING: frozenset[int] = frozenset()
COUNT = 3
CLIENTS = 2

replica_numbers = st.integers(0, COUNT - 1)
client_numbers = st.integers(0, CLIENTS - 1)


class ThreeReplicas(RuleBasedStateMachine):
    """A state machine that numbers the writes. The model consists of sets of these numbers."""

    kind = OneReplica

    @initialize()
    def begin(self) -> None:
        tape: list[int] = []
        self.replicas = [self.kind(tape) for _ in range(COUNT)]
        self.received = [NOTHING] * COUNT  # The model: the writes that each replica has received.
        self.synced: list[tuple[bytes | None, frozenset[int]]] = [(None, NOTHING)] * COUNT
        self.backup: tuple[bytes | None, frozenset[int]] = (None, NOTHING)
        self.contexts = [(b"", NOTHING)] * CLIENTS  # The causal context of each client.
        self.past: list[frozenset[int]] = []  # For each write, the writes that it had seen.
        self.dots: dict[bytes, int] = {}

    def live_writes(self, received: frozenset[int]) -> frozenset[int]:
        seen = NOTHING.union(*(self.past[write] for write in sorted(received)))
        return received - seen

    def write(self, at: int, context: tuple[bytes, frozenset[int]], tombstone: bool) -> None:
        number = len(self.past)
        encoded, known = context
        data = b"" if tombstone else b"%d" % number
        dot, after = self.replicas[at].put(data, encoded, tombstone, number.to_bytes(16, "big"))
        assert dot not in self.dots, "a dot was handed out twice"
        self.dots[dot] = number
        self.past.append(known)
        self.received[at] |= known | {number}
        self.last = (after, self.received[at] - self.live_writes(self.received[at]) | {number})

    @rule(at=replica_numbers, client=client_numbers)
    def read(self, at: int, client: int) -> None:
        self.contexts[client] = (self.replicas[at].read(), self.received[at])

    # Each write is also replicated to ``to``. If ``to`` equals ``at``, no other replica receives
    # it.
    @rule(
        at=replica_numbers, to=replica_numbers, client=client_numbers, keeps_context=st.booleans()
    )
    def put_with_client_context(self, at: int, to: int, client: int, keeps_context: bool) -> None:
        self.write(at, self.contexts[client], False)
        self.send(at, to)
        if keeps_context:
            self.contexts[client] = self.last

    @rule(at=replica_numbers, to=replica_numbers)
    def put_blindly(self, at: int, to: int) -> None:
        self.write(at, (b"", NOTHING), False)
        self.send(at, to)

    @rule(at=replica_numbers, to=replica_numbers, client=client_numbers)
    def delete(self, at: int, to: int, client: int) -> None:
        self.write(at, self.contexts[client], True)
        self.send(at, to)

    @rule(at=replica_numbers, to=replica_numbers)
    def read_and_put_at_once(self, at: int, to: int) -> None:
        self.write(at, (self.replicas[at].read(), self.received[at]), False)
        self.send(at, to)

    @rule(here=replica_numbers, there=replica_numbers)
    def send(self, here: int, there: int) -> None:
        self.replicas[there].receive(self.replicas[here].record)
        self.received[there] |= self.received[here]

    @rule(here=replica_numbers, step=st.integers(1, COUNT - 1), comes_back=st.booleans())
    def hand_off_and_drop(self, here: int, step: int, comes_back: bool) -> None:
        self.send(here, (here + step) % COUNT)
        self.replicas[here].drop()
        self.received[here] = NOTHING
        if comes_back:  # The record comes back from the third replica, which may be stale.
            self.send((here - step) % COUNT, here)

    @rule(at=replica_numbers)
    def sync(self, at: int) -> None:
        self.synced[at] = (self.replicas[at].copy, self.received[at])

    @rule(at=replica_numbers)
    def back_up(self, at: int) -> None:
        self.backup = (self.replicas[at].record, self.received[at])

    @precondition(lambda self: self.backup[0] is not None)
    @rule(at=replica_numbers)
    def restore_the_backup(self, at: int) -> None:
        record, received = self.backup
        self.replicas[at].restore(record or b"")
        self.received[at] |= received

    @rule(at=replica_numbers)
    def wipe_the_disk(self, at: int) -> None:
        self.replicas[at].wipe()
        self.received[at] = NOTHING
        self.synced[at] = (None, NOTHING)

    @rule(at=replica_numbers)
    def crash_and_restart(self, at: int) -> None:
        copy, received = self.synced[at]
        self.replicas[at].restart(False, copy)
        self.received[at] = received

    @rule(at=replica_numbers, answered=st.booleans())
    def restart_cleanly(self, at: int, answered: bool) -> None:
        replica = self.replicas[at]
        replica.restart(True, replica.copy)
        # Unless a peer has confirmed the store id before the first write, the node generates a new
        # id.
        replica.minter.confirmed = answered
        self.sync(at)

    @precondition(lambda self: len(self.past) > 3)
    @rule()
    def sync_all_replicas(self) -> None:
        for here in range(COUNT):
            for there in range(COUNT):
                self.send(here, there)
        first = self.replicas[0].record
        assert all(replica.record == first for replica in self.replicas), "replicas have diverged"

    @invariant()
    def replicas_match_the_model(self) -> None:
        for replica, received in zip(self.replicas, self.received, strict=True):
            record = replica.record
            if record is None:
                assert not received
                continue
            assert {self.dots[item] for item in dots_of(dot_set_of(record))} == received
            live = {self.dots[item] for item in values_by_dot(record)}
            assert live == self.live_writes(received)
            for item in values_by_dot(record).values():
                version = Value(item)
                number = self.dots[version.dot]
                assert version.put_id == number.to_bytes(16, "big"), "another write's value"
                assert version.data == (b"" if version.tombstone else b"%d" % number)

    @invariant()
    def contexts_match_the_model(self) -> None:
        for encoded, known in self.contexts:
            if encoded:
                assert {self.dots[item] for item in dots_of(context_dots(encoded))} == known

    @invariant()
    def no_write_is_lost_or_resurrected(self) -> None:
        """Merging all replicas gives exactly the writes that are live in the model."""
        merged = b""
        for record in filter(None, (replica.record for replica in self.replicas)):
            merged = merge(merged, record) if merged else record
            assert supersedes(merged, record)
        live = {self.dots[item] for item in values_by_dot(merged)} if merged else set()
        assert live == self.live_writes(NOTHING.union(*self.received))


TestThreeReplicas = ThreeReplicas.TestCase
TestThreeReplicas.settings = settings(stateful_step_count=40)

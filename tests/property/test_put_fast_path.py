"""The fast path of a put writes the same record as the slow path, after any history.

Two replicas execute the same steps, and one of them never takes the fast path. Their states must be
equal except for the timestamps, because the fast path may consume an extra clock tick.
"""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.records.record import Value, split_values, values_offset
from kvorum.model.records.stored_record import local_dot_of, record_of
from kvorum.protocol.replicas.due_index import REAP, RETIRE
from kvorum.protocol.replicas.version_writer import VersionWriter
from tests.support.due_rows import queued_keys
from tests.support.fakes.replicas import KEY, MINTED, PARTITION_KEY, SIBLINGS, OneReplica
from tests.support.records import records


class SlowPathWriter(VersionWriter):
    """A version writer that never takes the fast path."""

    def create_version(self, key, *args):
        if not self.confirmed:
            self._renew_unconfirmed_id()
        return self._create_slow_path(self._store.get(key), key, *args)


def observable_state(replica: OneReplica, outcome: int) -> object:
    """Return everything that other components can observe about a put and the stored record."""
    if outcome != MINTED:
        return outcome, replica.refusal
    version = replica.version
    stored = replica.copy
    record = record_of(stored)
    assert version.record == record
    assert local_dot_of(stored) == version.dot
    local_records = replica.minter._records
    values = [Value(value) for value in split_values(record)]
    return (
        version.dot,
        record[: values_offset(record)],
        [
            (value.dot, value.expiry, value.put_id, value.tombstone, value.content_type, value.data)
            for value in values
        ],
        version.copy == stored,
        queued_keys(local_records, REAP),
        queued_keys(local_records, RETIRE),
    )


contexts = st.sampled_from(["none", "here", "older", "damaged", "cut", "foreign"])
puts = st.tuples(st.just("put"), contexts, st.booleans(), st.integers(0, 2), st.booleans())
others = st.tuples(st.sampled_from(["receive", "restart", "drop"]), records)
steps = st.lists(st.one_of(puts, puts, puts, others), max_size=25)


def context_of(kind: str, replica: OneReplica, saved_contexts: list[bytes]) -> bytes:
    current = replica.read()
    if kind == "none" or not current:
        return b""
    if kind == "older":
        return saved_contexts[len(saved_contexts) // 2] if saved_contexts else b""
    if kind == "damaged":
        return current[:-6] + bytes((current[-6] ^ 1,)) + current[-5:]
    if kind == "cut":
        return current[: len(current) // 2]
    return current[:8] + b"another key!" + current[20:] if kind == "foreign" else current


@given(steps)
def test_fast_path_writes_the_same_record_as_slow_path(history: list[tuple]) -> None:
    fast, slow = OneReplica([]), OneReplica([], SlowPathWriter)
    saved_contexts: list[bytes] = []
    for number, step in enumerate(history):
        for replica in (fast, slow):
            replica.environment.wall += 10
        if step[0] == "put":
            _, kind, tombstone, ttl, saves_context = step
            data = b"" if tombstone else b"%d" % number
            outcomes = []
            for replica in (fast, slow):
                outcomes.append(
                    replica.mint(
                        KEY,
                        PARTITION_KEY,
                        SIBLINGS,
                        context_of(kind, replica, saved_contexts),
                        tombstone,
                        ttl,
                        number.to_bytes(16, "big"),
                        b"t" * ttl,
                        data,
                    )
                )
            assert observable_state(fast, outcomes[0]) == observable_state(slow, outcomes[1])
            if saves_context and fast.read()[:20] == slow.read()[:20]:
                saved_contexts.append(fast.read())
            continue
        for replica in (fast, slow):
            if step[0] == "receive":
                replica.receive(step[1])
            elif step[0] == "restart":
                replica.restart(True, replica.copy)
            else:
                replica.drop()
    assert (fast.record is None) == (slow.record is None)

"""The fast path of a put writes the same record as the slow path, after any history.

Two replicas execute the same steps, and one of them never takes the fast path. Their states must be
equal except for the timestamps, because the fast path may consume an extra clock tick.
"""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.model.records.record import Value, split_values, values_offset
from kvorum.model.records.stored_record import local_dot_of, record_of
from kvorum.protocol.replicas.version_writer import VersionWriter
from tests.support.fakes.replicas import KEY, MINTED, PARTITION_KEY, SIBLINGS, OneReplica
from tests.support.records import records


class LongWay(VersionWriter):
    """A version writer that never takes the fast path."""

    def create_version(self, key, *what):
        if not self.confirmed:
            self._renew_unconfirmed_id()
        return self._create_slow_path(self._store.get(key), key, *what)


def told(replica: OneReplica, outcome: int) -> object:
    """Return everything that other components can observe about a put and the stored record."""
    if outcome != MINTED:
        return outcome, replica.refusal
    version = replica.version
    copy = replica.copy
    record = record_of(copy)
    assert version.record == record
    assert local_dot_of(copy) == version.dot
    kept = replica.minter._records
    values = [Value(each) for each in split_values(record)]
    return (
        version.dot,
        record[: values_offset(record)],
        [
            (each.dot, each.expiry, each.put_id, each.tombstone, each.content_type, each.data)
            for each in values
        ],
        version.copy == copy,
        kept.unreaped,
        kept.many_actors,
    )


contexts = st.sampled_from(["none", "here", "older", "damaged", "cut", "foreign"])
puts = st.tuples(st.just("put"), contexts, st.booleans(), st.integers(0, 2), st.booleans())
others = st.tuples(st.sampled_from(["receive", "restart", "drop"]), records)
steps = st.lists(st.one_of(puts, puts, puts, others), max_size=25)


def context_of(kind: str, replica: OneReplica, kept: list[bytes]) -> bytes:
    here = replica.read()
    if kind == "none" or not here:
        return b""
    if kind == "older":
        return kept[len(kept) // 2] if kept else b""
    if kind == "damaged":
        return here[:-6] + bytes((here[-6] ^ 1,)) + here[-5:]
    if kind == "cut":
        return here[: len(here) // 2]
    return here[:8] + b"another key!" + here[20:] if kind == "foreign" else here


@given(steps)
def test_the_short_way_writes_what_the_long_way_writes(story: list[tuple]) -> None:
    short, long = OneReplica([]), OneReplica([], LongWay)
    kept: list[bytes] = []
    for number, step in enumerate(story):
        for replica in (short, long):
            replica.environment.wall += 10
        if step[0] == "put":
            _, kind, tombstone, ttl, keeps = step
            data = b"" if tombstone else b"%d" % number
            outcomes = []
            for replica in (short, long):
                outcomes.append(
                    replica.mint(
                        KEY,
                        PARTITION_KEY,
                        SIBLINGS,
                        context_of(kind, replica, kept),
                        tombstone,
                        ttl,
                        number.to_bytes(16, "big"),
                        b"t" * ttl,
                        data,
                    )
                )
            assert told(short, outcomes[0]) == told(long, outcomes[1])
            if keeps and short.read()[:20] == long.read()[:20]:
                kept.append(short.read())
            continue
        for replica in (short, long):
            if step[0] == "receive":
                replica.receive(step[1])
            elif step[0] == "restart":
                replica.restart(True, replica.copy)
            else:
                replica.drop()
    assert (short.record is None) == (long.record is None)

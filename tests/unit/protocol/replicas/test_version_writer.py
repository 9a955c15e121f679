"""Tests the creation of versions: refusals, timestamps, and when a new actor is started.

It also covers forged or corrupt contexts, and puts that HTTP clients and proxies may repeat. A
repeated put neither adds nor removes a value.
"""

import pytest

from kvorum.base.config import NodeConfig
from kvorum.errors import BAD_CONTEXT, BAD_REQUEST, OVERLOADED, TOO_LARGE, TOO_MANY_SIBLINGS
from kvorum.model.records.causal_context import context_of_dots
from kvorum.model.records.merge import merge, visible_values
from kvorum.model.records.record import REPEATABLE, head_of, highest_clock, lww_record
from kvorum.model.records.stored_record import local_dot_of, with_local_dot
from kvorum.model.records.version_vector import COUNTER_MAX, DotSet, make_dot
from kvorum.model.tables import TableSettings
from kvorum.protocol.replicas.version_writer import DELETE_STEP, VERSION_VECTOR_SIZE_MAX
from kvorum.wire.client_frames import TOMBSTONE, PutRequest, put_frame
from kvorum.wire.framing import LENGTH_BYTES
from tests.support.fakes.replicas import (
    KEY,
    LWW,
    MINTED,
    NOBODY,
    PARTITION_KEY,
    SIBLINGS,
    OneReplica,
)
from tests.support.mentions import assert_mentions
from tests.support.records import TABLE_ID, actor, dot, value


def create_version(
    replica: OneReplica,
    context: bytes = b"",
    table: TableSettings = SIBLINGS,
    partition_key: bytes = PARTITION_KEY,
    value: bytes = b"value",
    ttl: int = 0,
    tombstone: bool = False,
) -> int:
    return replica.mint(KEY, partition_key, table, context, tombstone, ttl, NOBODY, b"", value)


def test_put_is_refused_at_the_sibling_limit_until_the_siblings_are_merged() -> None:
    replica = OneReplica([])
    table = TableSettings("carts", TABLE_ID, 2, 2, max_siblings=2)
    contexts = []
    for _ in range(2):
        assert create_version(replica, table=table) == MINTED
        contexts.append(replica.read())
    stored = replica.copy
    assert create_version(replica, table=table) == TOO_MANY_SIBLINGS
    assert "read the key, merge its values" in replica.refusal
    assert replica.copy == stored, "nothing was written"
    assert replica.environment.counters.siblings_made == 1, "the refused put created no sibling"
    assert create_version(replica, contexts[0], table) == MINTED, "replacing a sibling is allowed"
    assert create_version(replica, replica.read(), table) == MINTED


def test_record_cannot_grow_past_the_size_limit_of_its_table() -> None:
    replica = OneReplica([])
    table = TableSettings("carts", TABLE_ID, 2, 2, max_record_bytes=1024)
    assert create_version(replica, table=table, value=b"x" * 2000) == MINTED, (
        "a single value always fits"
    )
    assert create_version(replica, table=table) == TOO_LARGE
    assert "its table allows only 1024" in replica.refusal


def test_put_is_refused_if_its_key_hash_collides_with_another_key() -> None:
    replica = OneReplica([])
    create_version(replica)
    for other in (b"bobby", b"bob"):
        for context in (b"", replica.read()):
            assert create_version(replica, context, partition_key=other) == BAD_REQUEST
    assert "the same hash" in replica.refusal


def test_new_writer_id_is_used_when_the_write_counter_is_exhausted() -> None:
    replica = OneReplica([])
    create_version(replica)
    copy = replica.copy
    last = make_dot(local_dot_of(copy)[:12], COUNTER_MAX)
    replica.store.put(KEY, with_local_dot(copy, last))
    assert create_version(replica, replica.read()) == MINTED
    assert replica.version.dot[:8] == last[:8]
    assert replica.version.dot[:12] != last[:12]


def test_last_write_wins_timestamp_exceeds_those_of_the_record_and_the_context() -> None:
    replica = OneReplica([], table=LWW)
    wall = replica.environment.wall
    create_version(replica, table=LWW)
    assert replica.version.clock == wall
    replica.environment.wall -= 500
    create_version(replica, table=LWW)
    assert replica.version.clock == wall + DELETE_STEP + 2
    ahead = context_of_dots(KEY, DotSet(), wall + 9_000)
    create_version(replica, ahead, LWW)
    assert replica.version.clock == wall + 9_000 + DELETE_STEP + 2
    assert highest_clock(replica.version.record) == replica.version.clock


def test_delete_that_has_lost_to_a_later_value_is_recognized_when_it_is_resent() -> None:
    replica = OneReplica([], table=LWW)
    _, context = replica.put(b"idle")
    replica.put(b"active")
    replica.put(b"", context, tombstone=True)
    assert [one.data for one in visible_values(replica.version.record, 0)] == [b"active"]
    frame = put_frame(
        1, TOMBSTONE, TABLE_ID, PARTITION_KEY, b"", context, b"", b"", bytes(8), 0, 0, 0, 0, 0, 0, 0
    )
    assert replica.version.is_same_write(PutRequest(frame[LENGTH_BYTES:]))


def test_context_with_timestamp_far_in_the_future_is_rejected() -> None:
    replica = OneReplica([], table=LWW)
    clock = replica.minter.clock
    limit = replica.environment.wall + clock.max_clock_skew + clock.lease_span
    assert create_version(replica, context_of_dots(KEY, DotSet(), limit + 1), LWW) == BAD_CONTEXT
    assert "too far ahead" in replica.refusal
    assert create_version(replica, context_of_dots(KEY, DotSet(), limit), LWW) == MINTED


def test_put_is_refused_if_stored_timestamp_is_far_in_the_future() -> None:
    replica = OneReplica([], table=LWW)
    clock = replica.minter.clock
    limit = replica.environment.wall + clock.max_clock_skew + clock.lease_span
    replica.receive(lww_record(value(dot(1, 1), clock=limit + 1)))
    assert create_version(replica, table=LWW) == OVERLOADED
    assert "too far ahead" in replica.refusal


def test_no_timestamp_is_issued_beyond_the_bound_persisted_on_disk() -> None:
    replica = OneReplica([], table=LWW)
    replica.minter.clock.lease = replica.environment.wall
    assert create_version(replica, table=LWW) == MINTED
    assert create_version(replica, table=LWW) == OVERLOADED
    assert "clock state" in replica.refusal


def test_node_that_lost_a_write_refuses_puts_until_it_can_renew_its_identity(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The context shows a write that this store has lost, and a new store id cannot be saved."""
    replica = OneReplica([])
    assert create_version(replica) == MINTED
    earlier = replica.copy
    assert create_version(replica, replica.read()) == MINTED
    later = replica.read()
    replica.store.put(KEY, earlier)

    def refuse(reason: str) -> None:
        raise OSError("no space left")

    monkeypatch.setattr(replica.store, "renew", refuse)
    assert [create_version(replica, later), create_version(replica)] == [OVERLOADED, OVERLOADED]
    assert_mentions(replica.refusal, "data directory", "no space left")
    assert replica.copy == earlier
    monkeypatch.undo()

    assert create_version(replica, later) == MINTED
    assert replica.environment.counters.incarnations_ended == 1


@pytest.mark.parametrize("table", [SIBLINGS, LWW], ids=["siblings", "lww"])
def test_retried_put_is_not_rewritten_by_replica_that_already_has_it(table: TableSettings) -> None:
    """The first coordinator's response was lost, and the client retries on another replica.

    That replica has already received the record (rule 5 in ``version_writer.py``).
    """
    tape: list[int] = []
    a, b = OneReplica(tape, table=table), OneReplica(tape, table=table)
    put_id = b"a client" + (7).to_bytes(8, "little")
    if table is SIBLINGS:
        b.put(b"other")
    dot, context = a.put(b"book", put_id=put_id)
    b.receive(a.record)
    before = b.copy
    again, context_again = b.put(b"book", put_id=put_id)
    assert again == dot
    assert b.copy == before
    assert b.version.copy == before
    assert b.environment.counters.retries_found == 1
    assert context_again == context
    for data, other in ((b"pen", put_id), (b"book", put_id[:-1] + b"\1"), (b"book", NOBODY)):
        assert b.put(data, put_id=other)[0][:8] == b.store.store_id
    assert b.environment.counters.retries_found == 1


def forged_context(store: int, runs: int) -> bytes:
    """Return a context with a valid checksum and ``runs`` gaps."""
    seen = DotSet()
    seen.runs[actor(store)] = [(2 * number, 2 * number) for number in range(1, runs + 1)]
    return context_of_dots(KEY, seen, 0)


def test_forged_contexts_cannot_grow_the_version_vector_past_its_limit() -> None:
    replica = OneReplica([])
    for store in range(100, 140):
        outcome = create_version(replica, forged_context(store, 3_000))
        if outcome != MINTED:
            break
    assert outcome == TOO_LARGE
    assert_mentions(replica.refusal, "context", "too large")
    assert head_of(replica.record)[3] <= VERSION_VECTOR_SIZE_MAX
    assert create_version(replica, replica.read()) == MINTED, (
        "a context from a read is still accepted"
    )
    assert create_version(replica, b"") == MINTED


def test_corrupt_context_is_rejected_even_if_it_matches_the_record() -> None:
    """One flipped bit turns "seen up to 2" into "seen up to 3", which matches the record."""
    replica = OneReplica([])
    replica.put(b"one")
    _, context = replica.put(b"two", replica.read())
    replica.put(b"three", context)
    damaged = bytearray(context)
    damaged[43] ^= 1
    assert replica.read()[28:-4] == damaged[28:-4]
    assert create_version(replica, bytes(damaged)) == BAD_CONTEXT
    assert create_version(replica, context[:-1]) == BAD_CONTEXT
    assert create_version(replica, context) == MINTED


def put(replica: OneReplica, value: bytes, context: bytes = b"") -> int:
    kind = b"t" * 255
    return replica.mint(KEY, PARTITION_KEY, SIBLINGS, context, False, 0, NOBODY, kind, value)


@pytest.mark.long
def test_two_maximum_size_siblings_fit_even_with_a_large_version_vector() -> None:
    config = NodeConfig()
    replica = OneReplica([])
    largest = bytes(config.value_bytes_max)
    assert create_version(replica, forged_context(100, 13_000)) == MINTED
    assert put(replica, largest, replica.read()) == MINTED
    assert put(replica, largest) == MINTED
    assert head_of(replica.record)[4] == 2
    assert put(replica, largest) == TOO_LARGE


def test_record_size_limit_of_node_applies_even_if_table_allows_more() -> None:
    replica = OneReplica([])
    replica.minter._record_bytes_max = 10_000
    assert put(replica, bytes(4_000)) == MINTED
    before = replica.read()
    assert put(replica, bytes(4_000)) == MINTED
    stored = replica.copy
    assert put(replica, bytes(4_000)) == TOO_LARGE
    assert "this node allows only 10000" in replica.refusal
    assert put(replica, bytes(7_000), before) == TOO_LARGE, "even if the put replaces a sibling"
    assert replica.copy == stored, "nothing was written"
    assert put(replica, bytes(3_000), before) == MINTED, "a put that shrinks the record is accepted"
    assert put(replica, bytes(20_000), replica.read()) == MINTED, "a single value always fits"


HOUR = 3_600_000_000


def repeatable_put_id(number: int) -> bytes:
    return b"a client" + (REPEATABLE + number).to_bytes(8, "little")


FIRST, REPEAT, OTHER = repeatable_put_id(1), repeatable_put_id(2), repeatable_put_id(3)


def read_values(*replicas: OneReplica, now: int = 0) -> list[bytes]:
    """Return the values that a read of all ``replicas`` would return."""
    merged = b""
    for record in filter(None, [replica.record for replica in replicas]):
        merged = merge(merged, record) if merged else record
    return sorted(
        b"deleted" if version.tombstone else version.data for version in visible_values(merged, now)
    )


def write(
    replica: OneReplica, put_id: bytes, ttl: int = 0, data: bytes = b"book", kind: bytes = b""
) -> None:
    assert replica.mint(KEY, PARTITION_KEY, SIBLINGS, b"", False, ttl, put_id, kind, data) == MINTED


def test_repeated_put_creates_no_sibling_with_or_without_context() -> None:
    replica = OneReplica([])
    _, context = replica.put(b"pen", put_id=OTHER)
    for seen in (b"", context):
        for put_id in (FIRST, REPEAT):
            _, after = replica.put(b"book", seen, put_id=put_id)
    assert read_values(replica) == [b"book"]
    replica.put(b"ink", after, put_id=OTHER)
    assert read_values(replica) == [b"ink"], "the context of the repeated put covers the value"


def test_retried_delete_keeps_a_value_written_since_the_first_attempt() -> None:
    replica = OneReplica([])
    _, context = replica.put(b"book", put_id=FIRST)
    replica.put(b"", context, tombstone=True, put_id=REPEAT)
    replica.put(b"pen", put_id=OTHER)
    replica.put(b"", context, tombstone=True, put_id=repeatable_put_id(4))
    assert read_values(replica) == [b"deleted", b"pen"]


def test_duplicate_put_keeps_the_longer_of_the_two_ttls() -> None:
    for times in ((2 * HOUR, HOUR), (HOUR, 2 * HOUR)):
        replica = OneReplica([])
        for put_id, ttl in zip((FIRST, REPEAT), times, strict=True):
            write(replica, put_id, ttl)
        wall = replica.environment.wall
        assert read_values(replica, now=wall + 2 * HOUR - 1) == [b"book"]
        assert read_values(replica, now=wall + 2 * HOUR) == [b"deleted"]


def test_puts_that_differ_in_value_or_metadata_become_siblings() -> None:
    replica = OneReplica([])
    write(replica, repeatable_put_id(1))
    write(replica, repeatable_put_id(2), data=b"pen")
    write(replica, repeatable_put_id(3), kind=b"text/plain")
    write(replica, repeatable_put_id(4), ttl=HOUR)
    assert read_values(replica) == [b"book", b"book", b"book", b"pen"]

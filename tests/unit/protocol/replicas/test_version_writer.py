"""Tests the creation of versions: refusals, timestamps, and when a new actor is started.

It also covers forged or corrupt contexts, and puts that HTTP clients and proxies may repeat. A
repeated put neither adds nor removes a value.
"""

import pytest

from kvorum.config import NodeConfig
from kvorum.errors import BAD_CONTEXT, BAD_REQUEST, OVERLOADED, TOO_LARGE, TOO_MANY_SIBLINGS
from kvorum.model.records.causal_context import context_of_dots
from kvorum.model.records.merge import merge, visible_values
from kvorum.model.records.record import REPEATABLE, head_of, highest_clock, lww_record
from kvorum.model.records.stored_record import local_dot_of, with_local_dot
from kvorum.model.records.version_vector import COUNTER_MAX, DotSet, make_dot
from kvorum.model.tables import TableSettings
from kvorum.protocol.replicas.version_writer import VERSION_VECTOR_SIZE_MAX
from tests.support.fakes.replicas import (
    KEY,
    LWW,
    MINTED,
    NOBODY,
    PARTITION_KEY,
    SIBLINGS,
    OneReplica,
)
from tests.support.records import TABLE_ID, actor, dot, value


def mint(
    replica: OneReplica,
    context: bytes = b"",
    table: TableSettings = SIBLINGS,
    partition_key: bytes = PARTITION_KEY,
    value: bytes = b"value",
    ttl: int = 0,
    tombstone: bool = False,
) -> int:
    return replica.mint(KEY, partition_key, table, context, tombstone, ttl, NOBODY, b"", value)


def test_too_many_siblings_are_refused_until_somebody_merges_them() -> None:
    replica = OneReplica([])
    table = TableSettings("carts", TABLE_ID, 2, 2, max_siblings=2)
    contexts = []
    for _ in range(2):
        assert mint(replica, table=table) == MINTED
        contexts.append(replica.read())
    held = replica.copy
    assert mint(replica, table=table) == TOO_MANY_SIBLINGS
    assert "read the key, merge its values" in replica.refusal
    assert replica.copy == held, "nothing was written"
    assert replica.environment.counters.siblings_made == 1, "and none was made"
    assert mint(replica, contexts[0], table) == MINTED, "one for one adds nothing"
    assert mint(replica, replica.read(), table) == MINTED


def test_a_record_may_not_grow_past_its_tables_limit() -> None:
    replica = OneReplica([])
    table = TableSettings("carts", TABLE_ID, 2, 2, max_record_bytes=1024)
    assert mint(replica, table=table, value=b"x" * 2000) == MINTED, "a value alone always fits"
    assert mint(replica, table=table) == TOO_LARGE
    assert "its table allows only 1024" in replica.refusal


def test_another_key_under_the_same_hash_cannot_be_stored() -> None:
    replica = OneReplica([])
    mint(replica)
    for other in (b"bobby", b"bob"):
        for context in (b"", replica.read()):
            assert mint(replica, context, partition_key=other) == BAD_REQUEST
    assert "the same hash" in replica.refusal


def test_an_actor_whose_counter_is_used_up_is_followed_by_a_new_one() -> None:
    replica = OneReplica([])
    mint(replica)
    copy = replica.copy
    last = make_dot(local_dot_of(copy)[:12], COUNTER_MAX)
    replica.store.put(KEY, with_local_dot(copy, last))
    assert mint(replica, replica.read()) == MINTED
    assert replica.version.dot[:8] == last[:8]
    assert replica.version.dot[:12] != last[:12]


def test_last_write_wins_draws_above_what_is_here_and_what_the_writer_has_seen() -> None:
    replica = OneReplica([], table=LWW)
    wall = replica.environment.wall
    mint(replica, table=LWW)
    assert replica.version.clock == wall
    replica.environment.wall -= 500
    mint(replica, table=LWW)
    assert replica.version.clock == wall + 1
    ahead = context_of_dots(KEY, DotSet(), wall + 9_000)
    mint(replica, ahead, LWW)
    assert replica.version.clock == wall + 9_001
    assert highest_clock(replica.version.record) == wall + 9_001


def test_a_time_far_ahead_is_not_let_in() -> None:
    replica = OneReplica([], table=LWW)
    clock = replica.minter.clock
    limit = replica.environment.wall + clock.max_clock_skew + clock.lease_span
    assert mint(replica, context_of_dots(KEY, DotSet(), limit + 1), LWW) == BAD_CONTEXT
    assert "too far ahead" in replica.refusal
    assert mint(replica, context_of_dots(KEY, DotSet(), limit), LWW) == MINTED


def test_a_key_written_far_ahead_is_not_followed_there() -> None:
    replica = OneReplica([], table=LWW)
    clock = replica.minter.clock
    limit = replica.environment.wall + clock.max_clock_skew + clock.lease_span
    replica.receive(lww_record(value(dot(1, 1), clock=limit + 1)))
    assert mint(replica, table=LWW) == OVERLOADED
    assert "too far ahead" in replica.refusal


def test_no_clock_is_issued_beyond_the_lease() -> None:
    replica = OneReplica([], table=LWW)
    replica.minter.clock.lease = replica.environment.wall
    assert mint(replica, table=LWW) == MINTED
    assert mint(replica, table=LWW) == OVERLOADED
    assert "lease" in replica.refusal


def test_a_loss_that_no_new_store_id_can_follow_refuses_every_put_until_one_can(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The context shows a write that this store has lost, and a new store id cannot be saved."""
    replica = OneReplica([])
    assert mint(replica) == MINTED
    earlier = replica.copy
    assert mint(replica, replica.read()) == MINTED
    later = replica.read()
    replica.store.put(KEY, earlier)

    def refuse(reason: str) -> None:
        raise OSError("no space left")

    monkeypatch.setattr(replica.store, "renew", refuse)
    assert [mint(replica, later), mint(replica)] == [OVERLOADED, OVERLOADED]
    assert replica.refusal == "this node's data directory cannot be written: no space left"
    assert replica.copy == earlier
    monkeypatch.undo()

    assert mint(replica, later) == MINTED
    assert replica.environment.counters.incarnations_ended == 1


@pytest.mark.parametrize("table", [SIBLINGS, LWW], ids=["siblings", "lww"])
def test_a_put_sent_again_where_its_value_is_is_not_written_again(table: TableSettings) -> None:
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


def forged(store: int, runs: int) -> bytes:
    """Return a context with a valid checksum and ``runs`` gaps."""
    seen = DotSet()
    seen.runs[actor(store)] = [(2 * each, 2 * each) for each in range(1, runs + 1)]
    return context_of_dots(KEY, seen, 0)


def test_forged_contexts_are_refused_before_a_record_is_full() -> None:
    replica = OneReplica([])
    for store in range(100, 140):
        outcome = mint(replica, forged(store, 3_000))
        if outcome != MINTED:
            break
    assert outcome == TOO_LARGE
    assert "the context is too large to be stored" in replica.refusal
    assert head_of(replica.record)[3] <= VERSION_VECTOR_SIZE_MAX
    assert mint(replica, replica.read()) == MINTED, "who has read the key may go on"
    assert mint(replica, b"") == MINTED


def test_a_damaged_context_does_not_pass_for_having_read_what_is_here() -> None:
    """One flipped bit turns "seen up to 2" into "seen up to 3", which matches the record."""
    replica = OneReplica([])
    replica.put(b"one")
    _, context = replica.put(b"two", replica.read())
    replica.put(b"three", context)
    damaged = bytearray(context)
    damaged[43] ^= 1
    assert replica.read()[28:-4] == damaged[28:-4]
    assert mint(replica, bytes(damaged)) == BAD_CONTEXT
    assert mint(replica, context[:-1]) == BAD_CONTEXT
    assert mint(replica, context) == MINTED


def put(replica: OneReplica, value: bytes, context: bytes = b"") -> int:
    kind = b"t" * 255
    return replica.mint(KEY, PARTITION_KEY, SIBLINGS, context, False, 0, NOBODY, kind, value)


def test_two_values_of_the_largest_size_stand_side_by_side_whatever_was_seen() -> None:
    config = NodeConfig()
    replica = OneReplica([])
    largest = bytes(config.value_bytes_max)
    assert mint(replica, forged(100, 13_000)) == MINTED
    assert put(replica, largest, replica.read()) == MINTED
    assert put(replica, largest) == MINTED
    assert head_of(replica.record)[4] == 2
    assert put(replica, largest) == TOO_LARGE


def test_no_record_is_made_that_no_peer_takes_whatever_its_table_allows() -> None:
    replica = OneReplica([])
    replica.minter._record_bytes_max = 10_000
    assert put(replica, bytes(4_000)) == MINTED
    before = replica.read()
    assert put(replica, bytes(4_000)) == MINTED
    held = replica.copy
    assert put(replica, bytes(4_000)) == TOO_LARGE
    assert "this node allows only 10000" in replica.refusal
    assert put(replica, bytes(7_000), before) == TOO_LARGE, "nor by covering some"
    assert replica.copy == held, "nothing was written"
    assert put(replica, bytes(3_000), before) == MINTED, "what makes it smaller is taken"
    assert put(replica, bytes(20_000), replica.read()) == MINTED, "and one value alone"


HOUR = 3_600_000_000


def ids(number: int) -> bytes:
    return b"a client" + (REPEATABLE + number).to_bytes(8, "little")


FIRST, AGAIN, OTHER = ids(1), ids(2), ids(3)


def shown(*replicas: OneReplica, now: int = 0) -> list[bytes]:
    """Return the values that a read of all ``replicas`` would return."""
    together = b""
    for record in filter(None, [replica.record for replica in replicas]):
        together = merge(together, record) if together else record
    return sorted(
        b"deleted" if one.tombstone else one.data for one in visible_values(together, now)
    )


def write(
    replica: OneReplica, put_id: bytes, ttl: int = 0, data: bytes = b"book", kind: bytes = b""
) -> None:
    assert replica.mint(KEY, PARTITION_KEY, SIBLINGS, b"", False, ttl, put_id, kind, data) == MINTED


def test_a_repeated_put_leaves_one_value_whatever_its_context() -> None:
    replica = OneReplica([])
    _, context = replica.put(b"pen", put_id=OTHER)
    for seen in (b"", context):
        for put_id in (FIRST, AGAIN):
            _, after = replica.put(b"book", seen, put_id=put_id)
    assert shown(replica) == [b"book"]
    replica.put(b"ink", after, put_id=OTHER)
    assert shown(replica) == [b"ink"], "its writer goes on from the answer to the repeat"


def test_a_repeated_delete_spares_what_was_put_meanwhile() -> None:
    replica = OneReplica([])
    _, context = replica.put(b"book", put_id=FIRST)
    replica.put(b"", context, tombstone=True, put_id=AGAIN)
    replica.put(b"pen", put_id=OTHER)
    replica.put(b"", context, tombstone=True, put_id=ids(4))
    assert shown(replica) == [b"deleted", b"pen"]


def test_a_repeated_put_lives_as_long_as_the_longer_lived_of_both() -> None:
    for times in ((2 * HOUR, HOUR), (HOUR, 2 * HOUR)):
        replica = OneReplica([])
        for put_id, ttl in zip((FIRST, AGAIN), times, strict=True):
            write(replica, put_id, ttl)
        wall = replica.environment.wall
        assert shown(replica, now=wall + 2 * HOUR - 1) == [b"book"]
        assert shown(replica, now=wall + 2 * HOUR) == [b"deleted"]


def test_what_differs_in_anything_stands_beside() -> None:
    replica = OneReplica([])
    write(replica, ids(1))
    write(replica, ids(2), data=b"pen")
    write(replica, ids(3), kind=b"text/plain")
    write(replica, ids(4), ttl=HOUR)
    assert shown(replica) == [b"book", b"book", b"book", b"pen"]

"""Raft on a single node: commits, elections, damaged logs, compaction and rebalancing."""

import pytest

from kvorum.client.ops.requests import decode_failure, decode_stored
from kvorum.errors import OVERLOADED
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft import leader as lead
from kvorum.features.atomic.raft.append_entries import (
    IN_SYNC,
    LOG_MISMATCH,
    LOG_START,
    decode_append_entries,
    encode_append_entries,
    encode_rejection,
)
from kvorum.features.atomic.raft.apply import StateMachine
from kvorum.features.atomic.raft.entry import FIRST_ENTRY_ID, encode_entry, log_key
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import RaftLog, raft_state_key
from kvorum.model.quorum import Resolution
from kvorum.model.records.record import NO_PUT_ID, Value, lww_record, pack_value, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.model.tables import TableSettings
from kvorum.protocol.node import SWEEP_INTERVAL_US
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.protocol.requests.forward import Forwarder
from kvorum.storage.engine import EngineFull
from kvorum.wire.batch_client import LATER, MALFORMED, OK, OP_LOG, RECORD
from kvorum.wire.client_frames import DEFAULT, TOMBSTONE, WHOLE_RECORD
from kvorum.wire.framing import GET_OK, PUT_OK, UNKNOWN
from kvorum.wire.messages.changes import NOW, OLDEST
from kvorum.wire.messages.raft import LogClaim, LogTerms, LogVote
from tests.support.fakes.recording import WALL, OneNode, RecordingPort, a_record
from tests.support.members import some_topology, with_entry

SEATS = TableSettings("seats", b"seats-id", 1, 1, resolution=Resolution.ATOMIC)
NUMBER = 0
HOUR = 3_600_000_000


def follower(owners: int = 3) -> tuple[OneNode, RaftLog]:
    one = OneNode(count=owners, n=owners).connect()
    one.node.peer_features.volatile |= dict.fromkeys(one.others, False)
    return one, one.node.feature(AtomicTables).seats.open(NUMBER)


def take_rows(one: OneNode, flags: int, rows: int) -> None:
    """Deliver the first ``count`` entries of node 2's log, all of them uncommitted."""
    term = make_generation(1, 2)
    body = encode_append_entries(term, 0, 0, 0, 0, flags, [encode_entry(term, one.env.wall)] * rows)
    one.node.feature(AtomicTables).seats.on_append_entries(
        NUMBER, one.ring.partition_epoch(NUMBER), body
    )


def win(one: OneNode, seat: RaftLog) -> None:
    """Make the node the leader with the vote of node 2."""
    one.node.feature(AtomicTables).seats.campaign(seat)
    one.sync()
    vote = LogVote(NUMBER, one.ring.partition_epoch(NUMBER), seat.term, True, seat.term)
    one.node.on_control(2, vote)
    one.sync()


def put(one: OneNode, value: bytes, flags: int = 0, counter: int = 0) -> bytes:
    """Put a value into the atomic table of a single-node cluster, and return the response."""
    one.put(table=SEATS.id, sloppy=DEFAULT, value=value, flags=flags, counter=counter)
    while not (answers := one.client.take()):
        one.sync()
        one.advance(100_000)
    return answers[0]


def test_rows_of_earlier_leaders_are_decided_only_with_one_of_the_present_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An entry of an earlier term can be overwritten even if a majority has it (figure 8)."""
    monkeypatch.setattr(lead, "APPEND_BYTES_MAX", 1)  # Send each entry in its own request.
    one, seat = follower()
    take_rows(one, IN_SYNC, 1)
    one.disconnect(3)
    win(one, seat)
    one.answers(2, a_record(encode_rejection(LOG_MISMATCH, seat.term, 0)))
    (sent,) = [decode_append_entries(each.body) for each in one.asked(2) if each.op == OP_LOG]
    assert (sent[1], len(sent[-1])) == (0, 1), "the first row"
    one.accepts(2)
    one.marks(2)
    assert (seat.last_index, seat.applied_index) == (2, 0)
    one.advance(20_000)
    one.accepts(2)
    one.marks(2)
    assert (seat.last_index, seat.applied_index) == (2, 2)


def test_a_seat_that_has_forgotten_counts_only_once_it_has_all_that_its_leader_has() -> None:
    one, seat = follower()
    one.node.feature(AtomicTables).seats.on_data_lost([NUMBER])
    take_rows(one, 0, 1)
    assert not seat.is_voting
    take_rows(one, IN_SYNC, 2)
    assert seat.is_voting


def test_a_blank_seat_votes_for_a_first_leader_once_its_copy_is_complete() -> None:
    one, seat = follower()
    claim = LogClaim(NUMBER, one.ring.partition_epoch(NUMBER), make_generation(1, 2), 0, 0)
    one.node.catch_up.clear_complete_flag(NUMBER)
    one.node.on_control(2, claim)
    assert (seat.term, seat.is_voting) == (0, False)
    for member in (2, 3):
        one.node.catch_up.on_synced(member, [NUMBER])
    one.node.on_control(2, claim)
    assert (seat.term, seat.is_voting) == (claim.term, True)


def win_with_all(one: OneNode, seat: RaftLog) -> None:
    """Start an election in which all other owners grant their vote as non-voting replicas."""
    one.node.feature(AtomicTables).seats.campaign(seat)
    one.sync()
    epoch = one.ring.partition_epoch(NUMBER)
    for member in one.others:
        one.node.on_control(member, LogVote(NUMBER, epoch, seat.term, True, seat.term, 0, False))


@pytest.mark.parametrize(("owners", "has_gap"), [(2, False), (3, True)])
def test_a_log_has_a_gap_only_if_a_majority_has_forgotten(owners: int, has_gap: bool) -> None:
    """With two owners, the one that has kept its data has every committed entry."""
    one, seat = follower(owners)
    take_first_rows(one, 2, WALL, rows=2, decided=WALL + 1)
    win_with_all(one, seat)
    assert NUMBER in one.node.feature(AtomicTables).seats.leaders
    assert seat.has_full_history is not has_gap


def test_a_log_goes_on_behind_a_gap_only_when_its_rows_are_applied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    one, seat = follower()
    seats = one.node.feature(AtomicTables).seats
    take_first_rows(one, 2, WALL, rows=2)
    with monkeypatch.context() as engine_is_away:
        engine_is_away.setattr(StateMachine, "apply", lambda *_: None)
        win_with_all(one, seat)
    assert (seats.leaders, seat.last_index) == ({}, WALL + 2)
    one.advance(1_000_000)
    win_with_all(one, seat)
    assert list(seats.leaders) == [NUMBER]
    assert len(seat.unapplied) == seat.last_index - seat.applied_index == 1


def test_a_lead_that_has_ended_sends_nothing_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lead, "APPEND_BYTES_MAX", 1)
    one, seat = follower()
    take_rows(one, IN_SYNC, 1)
    win(one, seat)
    one.node.feature(AtomicTables).seats.step_down(seat)
    one.answers(2, a_record(encode_rejection(LOG_MISMATCH, seat.term, 0)))
    assert not one.asked(2)
    assert not one.node.feature(AtomicTables).seats.active_leaders


def test_a_malformed_row_takes_no_other_ones_place() -> None:
    one, seat = follower()
    take_rows(one, 0, 1)
    body = encode_append_entries(make_generation(2, 3), 0, 0, 0, 0, 0, [b"cut short"])
    epoch = one.ring.partition_epoch(NUMBER)
    assert one.node.feature(AtomicTables).seats.on_append_entries(NUMBER, epoch, body) == MALFORMED
    assert seat.last_index == 1


def test_a_seat_whose_last_row_is_damaged_counts_only_once_it_has_it_again() -> None:
    one, _ = follower()
    take_rows(one, IN_SYNC, 2)
    one.damage(log_key(NUMBER, 2))
    one.restart().node.peer_features.volatile |= {2: False, 3: False}
    seat = one.node.feature(AtomicTables).seats.open(NUMBER)
    take_rows(one, 0, 1)
    assert not seat.is_voting
    take_rows(one, IN_SYNC, 2)
    assert seat.is_voting


def test_a_node_writes_on_whose_last_row_is_damaged() -> None:
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    put(one, b"ann")
    (led,) = one.node.feature(AtomicTables).seats.leaders.values()
    led.log.save()
    one.damage(log_key(led.log.partition, led.log.last_index))
    one.restart()
    assert put(one, b"ben")[0] == PUT_OK
    one.get(table=SEATS.id, sloppy=DEFAULT)
    assert one.client.found().data == (b"ben",)
    assert ("changes_forgotten", {"partition": led.log.partition}) in one.env.reported


def test_a_delete_is_not_reaped_while_its_row_can_be_sent_again() -> None:
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    for flags, value in ((0, b"ann"), (TOMBSTONE, b"")):
        put(one, value, flags=flags)
    key = one.key(table=SEATS.id)
    copy = one.node.records.get(key)
    assert copy
    (led,) = one.node.feature(AtomicTables).seats.leaders.values()
    assert not one.node.feature(AtomicTables).requests.may_reap(key, record_of(copy))
    led.log.compact(0, -1)
    assert one.node.feature(AtomicTables).requests.may_reap(key, record_of(copy))


def test_a_damaged_record_is_written_anew_from_the_log_and_not_from_who_is_behind() -> None:
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    key = one.key(table=SEATS.id)
    copies = []
    for value in (b"ann", b"ben"):
        put(one, value)
        copies.append(one.node.records.get(key))
    older, newer = copies
    assert older
    assert older != newer
    one.damage(key)
    one.node.merger.merge_received(key, older)
    assert one.node.records.get(key) == newer


def test_a_damaged_record_can_be_put_anew() -> None:
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    put(one, b"ann")
    one.damage(one.key(table=SEATS.id))
    one.get(table=SEATS.id, sloppy=DEFAULT)
    assert decode_failure(one.client.take()[0])[0] == OVERLOADED
    assert put(one, b"ben")[0] == PUT_OK
    one.get(table=SEATS.id, sloppy=DEFAULT)
    assert one.client.take()[0][0] == GET_OK


def test_a_put_whose_row_is_gone_is_unknown_when_it_comes_again() -> None:
    """With an error code, the client would conclude that the put was never written."""
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    put(one, b"ann", counter=7)
    (led,) = one.node.feature(AtomicTables).seats.leaders.values()
    number = led.log.partition
    one.store.drop_range(log_key(number, 0), log_key(number, led.log.last_index + 1))
    answer = put(one, b"ann", counter=7)
    assert (answer[0], decode_failure(answer)[0]) == (UNKNOWN, 0)


def test_a_put_that_a_row_may_have_is_not_refused_when_it_cannot_be_passed_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    one.put(table=SEATS.id, sloppy=DEFAULT)
    while not one.client.take():
        one.sync()
        one.advance(100_000)
    one.put(table=SEATS.id, sloppy=DEFAULT)
    (lead,) = one.node.feature(AtomicTables).seats.leaders.values()
    monkeypatch.setattr(RaftGroups, "reachable_leader", lambda seats, seat: 2)
    monkeypatch.setattr(Forwarder, "is_full", lambda forwarder, size: True)
    one.node.feature(AtomicTables).seats.step_down(lead.log)
    assert "too many requests" in one.client.unknown().text
    one.put(table=SEATS.id, sloppy=DEFAULT)
    assert "too many requests" in one.client.refused().text


def test_a_next_owner_is_not_ready_without_the_log_that_an_owner_has() -> None:
    one = OneNode(me=4, count=4, n=3)
    seats = one.node.feature(AtomicTables).seats
    number = next(each for each in range(one.ring.partitions) if 4 not in one.ring.takers(each))
    owner = one.ring.owners(number)[0]
    assert seats.is_ready(number)
    one.node.on_control(owner, LogTerms([(number, 7 << 16 | owner)]))
    assert not seats.is_ready(number)
    # The owner may have a new disk now, so its earlier report no longer counts.
    seats.on_connected(owner)
    assert seats.is_ready(number)


def test_owners_tell_of_their_logs_when_a_partition_moves() -> None:
    one = OneNode(count=3, n=3)
    one.node.tables.learn([SEATS])
    one.put(table=SEATS.id, sloppy=DEFAULT)
    (number,) = one.node.feature(AtomicTables).seats._logs
    one.env.sent.clear()
    one.node.feature(AtomicTables).seats.on_topology([number])
    told = {to: message for to, message in one.env.sent if isinstance(message, LogTerms)}
    assert {to: message.terms[0][0] for to, message in told.items()} == {2: number, 3: number}


def test_no_turn_looks_after_all_of_many_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    one = OneNode(topology=some_topology(1, 1, 256))
    seats = one.node.feature(AtomicTables).seats
    for number in range(256):
        seats.open(number)
    turns: dict[int, list[int]] = {}
    trim = RaftLog.compact

    def noted(seat: RaftLog, before: int, most: int) -> bool:
        turns.setdefault(one.env.now, []).append(seat.partition)
        return trim(seat, before, most)

    monkeypatch.setattr(RaftLog, "compact", noted)
    seats.check_logs()
    for _ in range(10):
        one.advance(10_000)
    assert sorted(number for turn in turns.values() for number in turn) == list(range(256))
    assert max(len(turn) for turn in turns.values()) <= 64


def test_old_changes_stay_while_all_partitions_together_have_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Consumers can read old changes even if one partition uses nearly all of the space."""
    monkeypatch.setattr("kvorum.features.atomic.raft.retention.RETAINED_BYTES_MAX", 40_000)
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    for number in range(one.ring.partitions):
        one.node.feature(AtomicTables).seats.open(number)

    def old_bytes_after(puts: int) -> int:
        for _ in range(puts):
            put(one, bytes(1000))
        (led,) = one.node.feature(AtomicTables).seats.leaders.values()
        led.log.compact(0, -1)
        one.advance(10_000_000)
        return led.log.retained_bytes

    assert old_bytes_after(20) > 20_000
    assert 38_000 < old_bytes_after(20) <= 40_000


def take_first_rows(one: OneNode, leader: int, origin: int, rows: int = 1, decided: int = 0) -> int:
    """Deliver the first entries of a new log that its leader has started after ``origin``."""
    term = make_generation(leader, leader)
    made = [encode_entry(term, one.env.wall, FIRST_ENTRY_ID)] + [
        encode_entry(term, one.env.wall)
    ] * (rows - 1)
    body = encode_append_entries(term, origin, 0, decided, 0, IN_SYNC | LOG_START, made)
    return one.node.feature(AtomicTables).seats.on_append_entries(
        NUMBER, one.ring.partition_epoch(NUMBER), body
    )


def test_a_log_begins_with_the_time() -> None:
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    begun = one.env.wall
    put(one, b"ann")
    (led,) = one.node.feature(AtomicTables).seats.leaders.values()
    assert begun < led.log.last_index < one.env.wall
    assert led.log.has_full_history
    one.restart()
    assert put(one, b"ben", counter=7)[0] == PUT_OK, "none of its puts is forgotten"
    assert (
        one.node.feature(AtomicTables).seats.open(led.log.partition).last_index
        == led.log.last_index + 2
    )


def test_a_log_of_an_early_release_goes_on_with_its_rows() -> None:
    one, seat = follower()
    take_rows(one, IN_SYNC, 3)
    win(one, seat)
    assert (seat.compacted_index, seat.last_index) == (0, 4)


def test_what_later_releases_add_to_the_state_of_a_log_changes_nothing() -> None:
    one, seat = follower()
    take_rows(one, IN_SYNC, 2)
    seat.max_record_index = 7
    seat.save()
    store = one.node.store
    state = store.get(raft_state_key(NUMBER))
    assert state
    again = RaftLog(store, NUMBER, state + b"more", False, lambda: 0)
    assert (again.term, again.last_index, again.max_record_index) == (seat.term, 2, 7)


def test_a_log_begins_with_row_1_beside_an_early_release() -> None:
    one, seat = follower()
    one.node.peer_features.any_first_index[3] = False
    win(one, seat)
    assert seat.last_index == 1


def test_a_follower_counts_though_the_first_row_of_a_log_is_high() -> None:
    one, seat = follower()
    assert take_first_rows(one, 2, WALL) == OK
    assert (seat.is_voting, seat.last_index) == (True, WALL + 1)


@pytest.mark.parametrize("shift", [-HOUR, -1, 0, 1, HOUR])
def test_a_log_that_was_never_decided_gives_way_to_one_by_another_clock(shift: int) -> None:
    one, seat = follower()
    assert take_first_rows(one, 2, WALL, rows=2) == OK
    assert take_first_rows(one, 3, WALL + shift, decided=WALL + shift + 1) == OK
    assert (seat.is_voting, seat.last_index, seat.applied_index) == (
        True,
        WALL + shift + 1,
        WALL + shift + 1,
    )
    assert seat.last_term == make_generation(3, 3)


@pytest.mark.parametrize("begun", [NOW, OLDEST, 0])
@pytest.mark.parametrize("shift", [-HOUR, -1, 1, HOUR])
def test_a_program_follows_the_log_that_is_decided_in_place_of_another(
    begun: int, shift: int
) -> None:
    one, seat = follower()
    feeds = one.node.feature(AtomicTables).feeds
    take_first_rows(one, 2, WALL)
    place = feeds.read(1, SEATS.id, [begun]).position
    assert place == [0]
    take_first_rows(one, 3, WALL + shift, decided=WALL + shift + 1)
    answer = feeds.read(2, SEATS.id, place)
    assert (answer.position, answer.ahead) == ([seat.last_index], [])


def test_a_follower_asks_for_the_first_row_of_a_log_that_it_does_not_know() -> None:
    """The follower has higher indexes from a leader that committed nothing."""
    one, _ = follower()
    take_first_rows(one, 2, WALL)
    term = make_generation(3, 3)
    body = encode_append_entries(
        term, WALL - HOUR, term, 0, 0, IN_SYNC, [encode_entry(term, one.env.wall)]
    )
    seats = one.node.feature(AtomicTables).seats
    assert seats.on_append_entries(NUMBER, one.ring.partition_epoch(NUMBER), body) == RECORD
    assert seats.response_payload == encode_rejection(LOG_MISMATCH, term, 0)


@pytest.mark.parametrize("gone", [False, True], ids=["held", "released"])
def test_a_restored_lock_counts_on_from_its_index(gone: bool) -> None:
    """The backup may come from a cluster with higher indexes, and fencing tokens must grow."""
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    old = one.env.wall + HOUR
    record = lww_record(pack_value(bytes(16), old, 0, NO_PUT_ID, gone, b"", b"ann"))
    for _ in range(2):  # A restore may be repeated.
        put(one, record, flags=TOMBSTONE | WHOLE_RECORD)
    assert decode_stored(put(one, b"ben"), b"").index == old + 2
    put(one, b"", flags=TOMBSTONE)
    assert decode_stored(put(one, b"cleo"), b"").index == old + 4
    copy = one.node.records.get(one.key(table=SEATS.id))
    assert copy
    assert Value(split_values(record_of(copy))[0]).data == b"cleo"
    put(one, b"", flags=TOMBSTONE)
    (led,) = one.node.feature(AtomicTables).seats.leaders.values()
    led.log.compact(0, -1)
    key = one.key(table=SEATS.id)
    assert one.node.feature(AtomicTables).requests.may_reap(
        key, record_of(one.node.records.get(key) or b"")
    )
    one.store.delete(key)
    one.restart().node.feature(AtomicTables).seats.open(led.log.partition)
    one.advance(1000)
    assert decode_stored(put(one, b"dan"), b"").index == old + 6, "though the delete is forgotten"


def test_no_log_is_loaded_while_the_engine_is_away() -> None:
    """Otherwise, unreadable entries and votes would be treated as if they never existed."""
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    put(one, b"ann")
    one.restart()
    seats = one.node.feature(AtomicTables).seats
    one.engine.away = "the database server is away"
    for _ in range(3):
        seats.check_logs()
    assert not seats._logs
    one.engine.away = ""
    seats.check_logs()
    (seat,) = seats._logs.values()
    assert seat.last_index


def test_a_log_whose_rows_cannot_be_read_neither_votes_nor_takes_any(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise, an engine outage would make an owner forget entries that it acknowledged."""
    one = OneNode(count=1, n=1)
    one.node.tables.learn([SEATS])
    put(one, b"ann")
    number = one.ring.partition_of_engine_key(one.key(table=SEATS.id))
    one.restart()
    seats = one.node.feature(AtomicTables).seats

    def away(*_: object) -> None:
        raise EngineFull("the database server is away")

    with monkeypatch.context() as meanwhile:
        meanwhile.setattr(type(one.engine), "scan", away)
        seat = seats.open(number)
        counts, term = seat.is_voting, seat.term
        assert not seat.is_readable
        assert not seats.is_ready(number)
        seats.campaign(seat)
        assert not seats.leaders
        assert seat.leadership is None
        seats._handshaken[one.node.me] = False
        body = encode_append_entries(make_generation(9, one.node.me), 0, 0, 0, 0, IN_SYNC, [])
        assert seats.on_append_entries(number, one.ring.partition_epoch(number), body) == LATER
    seat = seats.open(number)
    assert (seat.is_readable, seat.is_voting, seat.term) == (True, counts, term)
    assert seat.last_index
    assert decode_stored(put(one, b"ben"), b"").index == seat.last_index


def test_a_restored_record_waits_until_no_owner_expects_its_row_as_its_index() -> None:
    one, seat = follower()
    one.node.tables.learn([SEATS])
    one.node.peer_features.any_first_index[3] = False
    win(one, seat)
    keys = [b"%d" % each for each in range(1000)]
    key = next(
        each for each in keys if one.ring.partition_of_engine_key(one.key(each, SEATS.id)) == NUMBER
    )
    record = lww_record(pack_value(bytes(16), WALL, 0, NO_PUT_ID, False, b"", b"ann"))
    one.put(key, record, table=SEATS.id, flags=TOMBSTONE | WHOLE_RECORD, sloppy=DEFAULT)
    assert "upgrade all nodes before the restore" in one.client.refused().text
    assert seat.last_index == 1


def test_a_request_that_waits_for_a_leader_follows_its_partition_to_other_owners() -> None:
    topology = some_topology(6, 3)
    one = OneNode(topology=topology).connect(2, 3, 4, 5)
    one.node.tables.learn([SEATS])
    keys = {each: one.key(each, SEATS.id) for each in map(str.encode, "abcdefghijklmnopq")}
    key = next(each for each, key in keys.items() if one.ring.owners_of_engine_key(key)[0] == 1)
    number = one.ring.partition_of_engine_key(keys[key])
    one.put(key, table=SEATS.id, sloppy=DEFAULT)
    ports = {member: RecordingPort() for member in (2, 3, 4)}
    one.env.forward_ports |= ports
    one.learn(with_entry(topology, number, owners=(2, 3, 4), fallbacks=()))
    one.advance(SWEEP_INTERVAL_US)
    assert len([port for port in ports.values() if port.payloads]) == 1

"""Atomic tables outside the primary region: forwarding, and errors when it is unreachable."""

from kvorum.errors import QUORUM_NOT_MET
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.quorum import Resolution
from kvorum.model.records.record import NO_PUT_ID, lww_record, pack_value
from kvorum.model.tables import TableSettings
from kvorum.wire.client_frames import DEFAULT
from kvorum.wire.messages import ControlRefused, TableCreate
from kvorum.wire.messages.changes import ChangesAnswer, ChangesQuery
from tests.support.fakes.recording import OneNode, RecordingPort
from tests.support.members import some_topology

SEATS = TableSettings("seats", b"seats-id", 2, 2, resolution=Resolution.ATOMIC)
# Nodes a, c and e are in eu, which is the primary region.
TOPOLOGY = some_topology(6, 3, regions=("eu", "us"))
HOME = (1, 3, 5)


def in_us() -> OneNode:
    """Return node b, which is connected to all other nodes and knows an atomic table."""
    one = OneNode(2, topology=TOPOLOGY).connect()
    one.node.tables.learn([SEATS])
    return one


def cut_off(one: OneNode) -> None:
    one.env.is_cut = True
    for member in HOME:
        one.disconnect(member)


def test_a_request_goes_to_the_first_owner_at_home_that_answers() -> None:
    one = in_us()
    home = one.node.feature(AtomicTables).seats.primary_region
    first, second, _ = home.owners(one.ring.partition_of_engine_key(one.key(table=SEATS.id)))
    ports = {member: RecordingPort() for member in HOME}
    one.env.forward_ports |= ports
    one.put(table=SEATS.id, sloppy=DEFAULT)
    assert [member for member in HOME if ports[member].payloads] == [first]
    one.disconnect(first)
    ports[first].take()
    one.get(table=SEATS.id, sloppy=DEFAULT)
    assert [member for member in HOME if ports[member].payloads] == [second]


def test_while_home_does_not_answer_a_program_is_told_so_soon_and_what_to_do() -> None:
    one = in_us()
    cut_off(one)
    one.put(table=SEATS.id, sloppy=DEFAULT)
    one.advance(200_000)
    refusal = one.client.refused()
    assert refusal.code == QUORUM_NOT_MET
    assert refusal.text == (
        "atomic tables are unavailable in this region, because the primary region eu is "
        "unreachable. Try again later (kvorum status shows the state of the regions); nothing was "
        "written"
    )


def test_no_table_is_created_elsewhere_while_home_does_not_answer() -> None:
    one = in_us()
    cut_off(one)
    refusal = one.answer_to(TableCreate(1, "orders"), ControlRefused)
    assert (refusal.code, refusal.text) == (
        QUORUM_NOT_MET,
        "eu does not answer, and may have a table orders already; nothing was created",
    )


def test_home_creates_tables_alone() -> None:
    one = OneNode(1, topology=TOPOLOGY).connect()
    for member in (2, 4, 6):
        one.disconnect(member)
    assert one.create("orders")


def test_one_node_at_home_waits_for_changes_in_place_of_another() -> None:
    one = in_us()
    one.question(ChangesQuery(7, SEATS.id, [0], 3000))
    ((member, asked),) = [
        (member, each) for member, each in one.env.sent if isinstance(each, ChangesQuery)
    ]
    assert member in HOME
    assert (asked.position, asked.wait_ms) == ([0], 3000)
    one.node.on_control(member, ChangesAnswer(asked.request, [4] * 8, []))
    assert one.client.message(ChangesAnswer) == ChangesAnswer(7, [4] * 8, [])


def test_who_waits_at_home_for_another_region_is_answered_there() -> None:
    one = OneNode(1, topology=TOPOLOGY).connect()
    one.node.on_control(2, ChangesQuery(-1, SEATS.id, [0], 3000))
    refusals = [each for each in one.env.sent if isinstance(each[1], ControlRefused)]
    ((member, refusal),) = refusals
    assert (member, refusal.request) == (2, -1), "there is no such table"


def test_other_regions_forget_deletes_without_a_log() -> None:
    one = in_us()
    part = one.node.feature(AtomicTables)
    deleted = lww_record(pack_value(bytes(16), 5, 0, NO_PUT_ID, True, b"", b""))
    assert part.requests.may_reap(one.key(table=SEATS.id), deleted)
    assert part.seats.find(0) is None

"""The status reports which partitions are being transferred, and the estimated time left."""

import msgspec
import pytest

from kvorum.base.quantities import rough_duration_text
from kvorum.errors import NoNodeReachable
from kvorum.features.rebalancing.transitions import successor_of
from kvorum.model.cluster.topology import Member
from kvorum.status.rebalance_progress import Moves, moves_of, moves_text, planned_transfers
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions

change = msgspec.structs.replace


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(3, "a few seconds"), (62, "about 60 seconds"), (240, "about 4 minutes"), (9000, "about 2 h")],
)
def test_estimated_duration_is_rounded(seconds: int, text: str) -> None:
    assert rough_duration_text(seconds).startswith(text)


def test_progress_report_counts_replicas_by_transfer_state() -> None:
    first = some_topology(4, partitions=8)
    template = OneNode().connect().node.status(0)
    statuses = {
        "a": change(template, member=1, records=6000, partitions_owned=6, partitions_behind=1),
        "b": NoNodeReachable("no answer"),
        "c": change(template, member=3, partitions_behind=0, records=6000, partitions_owned=6),
        "d": change(template, member=4, partitions_behind=0, records=6000, partitions_owned=6),
        "e": change(
            template,
            member=5,
            partitions_owned=0,
            partitions_behind=0,
            records=0,
            partitions_coming=4,
            partitions_filled=1,
        ),
    }
    joined = successor_of(first, 1, (*first.members, Member(5, "e", "127.0.0.1", 7405)))
    owned = sum(2 in entry.owners for entry in first.partitions)
    moves = moves_of(joined, statuses)
    assert moves == Moves(
        ("e",), (), (), 4, 1, 1 + owned, 0, 0, (), (), (), (), "", (), (), (), 4000, 1000
    )
    assert_mentions(
        moves_text(moves),
        "e is joining",
        "1,000 of about 4,000",
        "seconds left",
        f"{1 + owned} partition replicas",
        "unreachable",
    )
    arriving = change(statuses["e"], records=3680, partitions_filled=0)
    assert "3,680 of about 4,000" in moves_text(moves_of(joined, statuses | {"e": arriving}))
    empty = {name: change(one, records=0) for name, one in statuses.items() if name != "b"}
    assert "1 of 4" in moves_text(moves_of(joined, empty))
    assert planned_transfers(joined) == {5: 4}
    text = moves_text(moves_of(first, {**statuses, "b": statuses["c"], "a": statuses["c"]}))
    assert_mentions(text, "1,000 of about 4,000", "seconds left")
    assert "joining" not in text
    assert "unreachable" not in text
    stalled = {**statuses, "a": change(statuses["a"], irreplaceable=["b"])}
    text = moves_text(moves_of(joined, stalled))
    assert_mentions(text, "1,000 of about 4,000", "force-remove b")
    assert "seconds left" not in text


def test_estimate_follows_the_measured_rate_and_names_the_bottleneck() -> None:
    full = change(OneNode().connect().node.status(0), partitions_behind=0, partitions_owned=8)
    statuses = {name: change(full, records=80_000) for name in "ab"}

    def text_for(**fields: object) -> str:
        refilling = change(full, partitions_behind=8, records=20_000, **fields)
        return moves_text(moves_of(some_topology(3, partitions=8), {**statuses, "c": refilling}))

    assert_mentions(text_for(transfer_rate=100, transfer_limit="disk"), "10 minutes", "disk of c")
    assert_mentions(text_for(transfer_rate=2_000, transfer_limit="new kind"), "30 seconds left)")
    assert_mentions(text_for(transfer_rate=0), "no records", "at c")
    assert "left" not in text_for(transfer_rate=-1)


def test_progress_report_lists_unreachable_nodes_that_block_a_leaving_node() -> None:
    first = some_topology(4, partitions=8)
    template = OneNode().connect().node.status(0)
    statuses = {
        name: change(template, member=member_id) for member_id, name in enumerate("abcd", 1)
    }
    members = (*first.members[:3], change(first.members[3], state="leaving"))
    leaving = successor_of(first, 1, members)
    assert moves_of(leaving, statuses).awaited == ()
    moves = moves_of(leaving, {**statuses, "b": NoNodeReachable("no answer")})
    assert moves.awaited == ("b",)
    assert_mentions(moves_text(moves), "d is leaving", "unreachable: b.")


def test_progress_report_names_the_unreachable_owner_that_delays_a_join() -> None:
    first = some_topology(3, partitions=8)
    joined = successor_of(first, 1, (*first.members, Member(4, "d", "127.0.0.1", 7404)))
    entries = tuple(change(entry, next_owners=(1, 2, 4)) for entry in joined.partitions)
    moving = change(joined, partitions=entries)
    owner = change(OneNode().connect().node.status(0), partitions_behind=0, records=8000)
    new = change(owner, records=0, partitions_owned=0, partitions_coming=8, transfer_rate=0)
    statuses = {"a": owner, "b": NoNodeReachable("no answer"), "c": owner, "d": new}

    assert_mentions(moves_text(moves_of(moving, statuses)), "0 of about", "owners: b.", "--lost")
    for others in ({"b": owner}, {"d": change(new, transfer_rate=100)}):
        assert "--lost" not in moves_text(moves_of(moving, statuses | others))

"""No combination of owners gives up the last complete replica of a partition."""

from enum import Enum, auto
from functools import cache
from itertools import product
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from kvorum.protocol.health import survey as surveys
from kvorum.protocol.health.survey import INTACT, RefillSurvey
from kvorum.protocol.health.verdict import (
    ROUNDS_BEFORE_REPLACING,
    RULES,
    Facts,
    Files,
    Reason,
    Verdict,
    decide,
)
from kvorum.testing import Cluster
from kvorum.wire.messages import ROLE_DAMAGED, RefillResponse, StoreStart


class Reach(Enum):
    CURRENT = auto()
    OUTDATED = auto()  # It responds, but has an older topology.
    SILENT = auto()


class Owner(NamedTuple):
    """The true state of one owner of the only partition."""

    files: Files | None  # None if they are intact.
    is_complete: bool
    vouches: bool = False
    reach: Reach = Reach.CURRENT

    @property
    def can_supply(self):
        return self.is_complete and self.files not in (Files.FAILED, Files.UNUSABLE)


OWNERS = [
    *(
        Owner(files, is_complete, vouches)
        for files in (None, Files.READABLE, Files.PARTLY_READABLE)
        for is_complete, vouches in ((True, True), (True, False), (False, False))
    ),
    Owner(Files.FAILED, True),
    Owner(Files.UNUSABLE, True),
    # With an older topology, a member may not know that it should have the partition.
    Owner(None, False, True, Reach.OUTDATED),
    Owner(None, False, False, Reach.SILENT),
]


class Node:
    """A running node whose handover finishes as soon as the survey lets it."""

    obstacle = ""

    def __init__(self, files):
        self.files = files

    def interrupt(self):
        pass

    def advance(self, owners):
        return self.files is Files.READABLE


@cache
def topologies(count):
    """Return a topology in which ``count`` members own one partition, and its predecessor."""
    founding = Cluster(nodes=count)._world.founding
    entry = replace(founding.partitions[0], owners=tuple(range(1, count + 1)))
    older = replace(founding, partitions=(entry,))
    return replace(older, epoch=older.epoch + 1), older


def response_of(owner):
    if owner.files is Files.UNUSABLE:
        return RefillResponse(ROLE_DAMAGED, "has damaged files too", False, b"")
    complete = b"" if owner.files is Files.FAILED else bytes([owner.is_complete])
    code, start = ROLE_DAMAGED if owner.files else INTACT, StoreStart(b"store id", 1, b"a nonce.")
    return RefillResponse(code, "", owner.vouches, owner.reach.name.encode(), complete, start)


def surveyed(owners, me, has_room):
    """Return the verdict and the survey of a member whose every wait has run out."""
    files = owners[me].files
    node = None if files is Files.UNUSABLE else Node(files)
    survey = RefillSurvey(topologies(len(owners))[0], me, "a bad block", lambda: has_room, node)
    survey._last_chances = ROUNDS_BEFORE_REPLACING
    responses = {
        member: response_of(owner)
        for member, owner in owners.items()
        if member != me and owner.reach is not Reach.SILENT
    }
    return survey.conclude(responses), survey


@pytest.mark.pure
@pytest.mark.parametrize("count", [1, 2, 3, pytest.param(4, marks=pytest.mark.long)])
def test_owners_that_decide_at_once_leave_a_complete_replica(monkeypatch, count):
    current, older = topologies(count)
    known = {b"CURRENT": current, b"OUTDATED": older}
    monkeypatch.setattr(surveys, "decode_topology", known.get)
    verdicts = set()
    for states in product(OWNERS, repeat=count):
        owners = dict(enumerate(states, 1))
        results = {me: surveyed(owners, me, True)[0] for me in owners if owners[me].files}
        verdicts.update(results.values())
        if any(results.values()):
            staying = [owner for member, owner in owners.items() if not results.get(member)]
            assert any(owner.can_supply for owner in staying), (owners, results)
        for me, verdict in results.items():
            others = [owner for member, owner in owners.items() if member != me]
            if verdict is Verdict.REFILL:
                assert all(owner.can_supply and owner.vouches for owner in others), (owners, me)
    assert verdicts == ({None, Verdict.REFILL, Verdict.REPLACE} if count > 1 else {None})


@pytest.mark.pure
@pytest.mark.parametrize(("count", "reason"), [(2, Reason.NO_ROOM), (3, Reason.HANDED_OVER)])
def test_node_without_room_does_not_rely_on_a_single_owner(monkeypatch, count, reason):
    monkeypatch.setattr(surveys, "decode_topology", lambda document: topologies(count)[0])
    owners = dict.fromkeys(range(1, count + 1), Owner(None, True, True))
    owners[1] = Owner(Files.READABLE, True)
    assert surveyed(owners, 1, has_room=False)[1].reason is reason


def test_each_rule_decides_for_some_facts_and_none_replaces_the_last_replica():
    reasons, flag_count = set(), len(Facts._fields) - 2
    for files, flags in product(Files, product((False, True), repeat=flag_count)):
        for last_chances in (0, ROUNDS_BEFORE_REPLACING):
            facts = Facts(files, *flags, last_chances)
            verdict, reason = decide(facts)
            reasons.add(reason)
            assert verdict is not Verdict.REPLACE or facts.has_other_replicas, facts
            assert verdict is Verdict.WAIT or not facts.is_only_owner, facts
    assert reasons == set(Reason) == {rule.reason for rule in RULES}

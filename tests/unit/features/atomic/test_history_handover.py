"""When a former owner may delete its Raft log, and when an owner still needs that log."""

from types import SimpleNamespace

import pytest

from kvorum.features.atomic.history_handover import HistoryHandovers
from kvorum.features.atomic.history_transfer import PAGE_TIMEOUT_US
from kvorum.features.atomic.raft.log import NEVER
from kvorum.wire.messages.log_history import HistoryOffer, HistoryOfferResponse
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology, with_entry


class FormerOwner(OneNode):
    """Member 1, which has a log of a partition that members 2, 3 and 4 own."""

    def __init__(self, older=(), unconnected=()):
        moved = with_entry(some_topology(4), 0, owners=(2, 3, 4), fallbacks=(), keepers=(1,))
        super().__init__(topology=moved)
        self.node.peer_features.lacks = lambda member, _: member in older
        self.node.peer_features.handles = lambda member, _: member not in (*older, *unconnected)
        self.logs = {0: SimpleNamespace(is_voting=True, in_sync_epoch=1)}
        self.region, self.sources = SimpleNamespace(is_here=True), []
        groups = SimpleNamespace(primary_region=self.region, find=self.logs.get)
        transfers = SimpleNamespace(missing_sources=lambda _: self.sources)
        self.handovers = HistoryHandovers(self.node, groups, transfers)

    def respond(self, needed_by=(), silent=()):
        """Respond to all offers, and return their recipients."""
        offers = [(to, one) for to, one in self.env.sent if isinstance(one, HistoryOffer)]
        self.env.sent.clear()
        for owner, offer in offers:
            if owner not in silent:
                response = HistoryOfferResponse(offer.query_id, owner in needed_by)
                self.node.on_control(owner, response)
        return [owner for owner, _ in offers]


def test_log_is_kept_until_every_owner_has_declined_it():
    one = FormerOwner()
    assert [one.handovers.is_done(0) for _ in range(2)] == [False, False]
    assert one.respond(needed_by=[3], silent=[4]) == [2, 3, 4]
    one.advance(PAGE_TIMEOUT_US)
    assert not one.handovers.is_done(0)
    assert one.respond() == [3, 4]
    one.handovers.on_topology([1])
    assert one.handovers.is_done(0)
    one.handovers.on_topology([0])
    assert not one.handovers.is_done(0)


def test_owner_is_asked_again_after_a_restart_because_its_disk_may_be_new():
    one = FormerOwner()
    one.handovers.is_done(0)
    one.respond(needed_by=[3])
    one.node.queries.on_handshake(2, b"restart")
    assert not one.handovers.is_done(0)
    assert one.respond() == [2, 3]
    assert one.handovers.is_done(0)


@pytest.mark.parametrize(("kind", "is_done"), [("older", True), ("unconnected", False)])
def test_owner_is_skipped_only_if_it_is_known_to_run_an_older_release(kind, is_done):
    one = FormerOwner(**{kind: [4]})
    one.handovers.is_done(0)
    assert one.respond() == [2, 3]
    assert one.handovers.is_done(0) == is_done


def test_nothing_is_offered_without_a_log_or_outside_the_primary_region():
    one = FormerOwner()
    assert one.handovers.is_done(1)
    one.region.is_here = False
    assert one.handovers.is_done(0)
    assert one.respond() == []


@pytest.mark.parametrize(
    ("partition", "sources", "is_voting", "in_sync_epoch", "is_needed"),
    [
        (0, [2], True, 1, True),
        (0, [3], True, NEVER, False),
        (0, [], False, NEVER, True),
        (0, [], False, 1, False),
        (1, [2], True, 1, False),
    ],
)
def test_offer_is_declined_only_when_the_copied_changes_are_on_disk(
    partition, sources, is_voting, in_sync_epoch, is_needed
):
    one = FormerOwner()
    one.logs[0] = SimpleNamespace(is_voting=is_voting, in_sync_epoch=in_sync_epoch)
    one.sources = sources
    one.hold()
    one.env.sent.clear()
    one.handovers.on_offer(2, HistoryOffer(7, partition))
    assert one.env.sent == []
    one.sync()
    assert (2, HistoryOfferResponse(7, is_needed)) in one.env.sent

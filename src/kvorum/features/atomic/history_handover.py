"""Makes a former owner keep its Raft log until every owner has copied the changes in it.

The owners normally have the changes before the partition moves (``history_transfer.py``). They may
not if the former owner was down during the move, or if they have lost their disks since.
"""

from functools import partial

from kvorum.features.atomic.history_transfer import PAGE_TIMEOUT_US, HistoryTransfers
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import NEVER
from kvorum.protocol.core import Core
from kvorum.protocol.peers.queries import Confirmations, NoResponse
from kvorum.wire.messages.log_history import HistoryOffer, HistoryOfferResponse


class _Handover:
    """The owners of one partition that no longer need this node's log."""

    __slots__ = ("confirmed", "is_asking")

    def __init__(self, confirmed: Confirmations) -> None:
        self.confirmed = confirmed
        self.is_asking = False

    def on_responses(self, responses: dict[int, HistoryOfferResponse | NoResponse]) -> None:
        self.is_asking = False
        for owner, response in responses.items():
            if isinstance(response, HistoryOfferResponse) and not response.is_needed:
                self.confirmed.add(owner)


class HistoryHandovers:
    """Offers this node's logs to their new owners, and responds to such offers."""

    def __init__(self, core: Core, groups: RaftGroups, transfers: HistoryTransfers) -> None:
        self._core = core
        self._groups = groups
        self._transfers = transfers
        self._handovers: dict[int, _Handover] = {}

    def on_topology(self, changed: list[int]) -> None:
        """Forget the responses about partitions whose owners may have changed."""
        for partition in changed:
            self._handovers.pop(partition, None)

    def is_done(self, partition: int) -> bool:
        """Return whether no owner needs this node's log. If that is unknown, ask them."""
        core, features = self._core, self._core.peer_features
        if not self._groups.primary_region.is_here or self._groups.find(partition) is None:
            return True
        handover = self._handovers.setdefault(partition, _Handover(core.queries.confirmations()))
        awaited = [
            owner
            for owner in core.ring.owners(partition)
            if owner not in handover.confirmed and not features.lacks(owner, HistoryOffer)
        ]
        if awaited and not handover.is_asking:
            handover.is_asking = True
            connected = [owner for owner in awaited if features.handles(owner, HistoryOffer)]
            offers = dict.fromkeys(connected, HistoryOffer(0, partition))
            core.queries.ask_all(
                offers, HistoryOfferResponse, handover.on_responses, PAGE_TIMEOUT_US
            )
        return not awaited

    def on_offer(self, member: int, offer: HistoryOffer) -> None:
        """Tell a former owner whether it must keep its log."""
        log = self._groups.find(offer.partition)
        is_needed = log is not None and (
            member in self._transfers.missing_sources(log)
            # This replica does not know yet where its leader will let it start.
            or (not log.is_voting and log.in_sync_epoch == NEVER)
        )
        response = HistoryOfferResponse(offer.query_id, is_needed)
        self._core.when_durable.then(partial(self._core.env.send, member, response))

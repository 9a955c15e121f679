"""Asks one owner of each partition for a consumer's candidates, and combines the responses.

The first owner in this region is preferred, whichever node asks. The same owner therefore serves a
partition for as long as it is available, and the others need not scan it. If that owner refuses or
does not respond, the next one is asked, and finally the owners that are still catching up.

A targeted survey skips an owner that had nothing in the same partitions, and has reported no write
of a record or a receipt since.

One owner may lack a write. If the consumer would stop at an empty result, further owners are
therefore asked, until those that have nothing include one of every write quorum.
"""

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.features.targeted_search import TargetedSearch
from kvorum.protocol.internal_errors import OpenRequest
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages.consumers import DiskReport, LocalCandidates, LocalCandidatesQuery

# An owner that has not responded in time is asked last for this long.
SLOW_OWNER_PENALTY_US: Final = 5_000_000


class _Survey:
    """One round of requests. ``total`` combines the responses so far."""

    def __init__(
        self,
        request: OpenRequest,
        receipts_table: str,
        limit: int,
        slow: list[int],
        confirms_end: bool,
        on_done: Callable[[LocalCandidates], None],
    ) -> None:
        self.request = request  # The client's request that waits for this survey.
        self.receipts_table = receipts_table
        self.limit = limit
        self.slow = slow  # The members that are asked last.
        self.confirms_end = confirms_end
        self.on_done = on_done
        self.total = LocalCandidates(0, [], [])
        self.attempts: dict[int, int] = {}  # The number of requests so far, by partition.
        self.open = 0  # The number of requests that await a response.
        # Only if the end must be confirmed. For each partition, the owners that have served it,
        # and whether they had caught up.
        self.served: dict[int, dict[int, bool]] = {}
        self.silent: set[int] = set()  # The members that have not responded.


class Surveys:
    """The surveys that this node coordinates."""

    def __init__(
        self, shared: SharedState, serve: Callable[[int, LocalCandidatesQuery], LocalCandidates]
    ) -> None:
        """``serve`` returns this node's own response to a query."""
        self._shared = shared
        self._serve = serve
        # The time until which each slow member is asked last.
        self._slow_until: dict[int, int] = {}
        # The latest report of each member, unless it has failed to respond since.
        self.disks: dict[int, DiskReport] = {}

    def begin(
        self,
        request: OpenRequest,
        receipts_table: str,
        limit: int,
        targeted: TargetedSearch | None,
        on_done: Callable[[LocalCandidates], None],
        confirms_end: bool,
    ) -> None:
        """Survey all partitions. In the result, ``refused`` has those that lack enough owners."""
        now = self._shared.env.now
        slow = [member for member, until in self._slow_until.items() if until > now]
        survey = _Survey(request, receipts_table, limit, slow, confirms_end, on_done)
        survey.open = 1
        self._ask(survey, list(range(self._shared.ring.partitions)), targeted)
        self._end_request(survey)

    def _ask(
        self, survey: _Survey, partitions: list[int], targeted: TargetedSearch | None = None
    ) -> None:
        """Request each partition from the next of its owners."""
        shared = self._shared
        assigned: dict[tuple[int, bool], list[int]] = defaultdict(list)
        is_first_round = not survey.attempts
        if is_first_round:
            survey.attempts = dict.fromkeys(partitions, 1)
        for partition in partitions:
            if is_first_round:
                choice = self._choice(survey, partition, 0)
            else:
                choice = self._next_choice(survey, partition)
            if choice is None:
                survey.total.refused.append(partition)
            else:
                assigned[choice].append(partition)
        if is_first_round and survey.limit:
            # A member that is no partition's first owner must report its disk too.
            for member in shared.ring.member_ids:
                if not (shared.ring.is_remote(member) or member in survey.slow):
                    assigned.setdefault((member, True), [])
        if targeted is not None:
            assigned = {
                (owner, caught_up_only): numbers
                for (owner, caught_up_only), numbers in assigned.items()
                if not (caught_up_only and targeted.recall(owner) == numbers)
            }
        shares = sum(map(bool, assigned.values()))
        for (owner, caught_up_only), numbers in assigned.items():
            limit = -(-survey.limit // shares) if numbers else 0
            query = LocalCandidatesQuery(
                0, survey.receipts_table, numbers, limit, caught_up_only, survey.confirms_end
            )
            survey.open += 1
            keeper = targeted if caught_up_only else None
            on_result = partial(self._on_result, survey, keeper, owner, query)
            if owner == shared.me:
                on_result(self._serve(owner, query))
            elif not shared.queries.ask(owner, query, LocalCandidates, on_result):
                on_result(NoResponse.DISCONNECTED)

    def _next_choice(self, survey: _Survey, partition: int) -> tuple[int, bool] | None:
        """Return the next choice whose owner has not served the partition yet."""
        while True:
            attempt = survey.attempts.get(partition, 0)
            survey.attempts[partition] = attempt + 1
            choice = self._choice(survey, partition, attempt)
            if choice is None or choice[0] not in survey.served.get(partition, ()):
                return choice

    def _choice(self, survey: _Survey, partition: int, attempt: int) -> tuple[int, bool] | None:
        """Return the owner for an attempt, and whether it must have caught up."""
        ring = self._shared.ring
        local = ring.owners(partition)
        if not attempt and local and local[0] not in survey.slow:
            return local[0], True
        owners = [*local, *(owner for owner in ring.all_owners(partition) if owner not in local)]
        responsive = [owner for owner in owners if owner not in survey.slow]
        choices = [(owner, True) for owner in responsive]
        choices += [(owner, False) for owner in responsive if owner in local]
        choices += [(owner, False) for owner in local if owner in survey.slow]
        return choices[attempt] if attempt < len(choices) else None

    def _on_result(
        self,
        survey: _Survey,
        targeted: TargetedSearch | None,
        owner: int,
        query: LocalCandidatesQuery,
        response: LocalCandidates | NoResponse,
    ) -> None:
        """Add an owner's response to its survey, and ask other owners for what it did not serve."""
        partitions = query.partitions
        if response is NoResponse.TIMED_OUT:
            self._slow_until[owner] = self._shared.env.now + SLOW_OWNER_PENALTY_US
        if isinstance(response, NoResponse):
            survey.silent.add(owner)
            response = LocalCandidates(0, refused=partitions)
        elif targeted is not None and _has_nothing(response):
            targeted.keep(owner, partitions)
        if response.disk is None:
            self.disks.pop(owner, None)
        else:
            self.disks[owner] = response.disk
        refused = set(response.refused)
        if survey.confirms_end:
            for partition in partitions:
                if partition not in refused:
                    survey.served.setdefault(partition, {})[owner] = query.caught_up_only
        total = survey.total
        total.has_receipts |= response.has_receipts
        total.candidates += response.candidates
        total.backlog += response.backlog
        total.is_searching |= response.is_searching
        total.is_full |= response.is_full
        total.in_first_scan |= response.in_first_scan
        if response.idle_for >= 0 and not 0 <= total.idle_for < response.idle_for:
            total.idle_for = response.idle_for
        with survey.request:
            if refused:
                self._ask(survey, [partition for partition in partitions if partition in refused])
            self._end_request(survey)

    def _end_request(self, survey: _Survey) -> None:
        # The last request stays open meanwhile, because this node's own response arrives at once.
        while survey.open == 1 and survey.confirms_end and _has_nothing_yet(survey.total):
            unconfirmed = [one for one in survey.served if not self._is_confirmed(survey, one)]
            if not unconfirmed:
                break
            self._ask(survey, unconfirmed)
        survey.open -= 1
        if not survey.open:
            survey.on_done(survey.total)

    def _is_confirmed(self, survey: _Survey, partition: int) -> bool:
        """Return whether the owners that have served a partition have all acknowledged writes."""
        local, served = self._shared.ring.owners(partition), survey.served[partition]
        if all(owner in served for owner in local):
            return True
        caught_up = [owner for owner, has_caught_up in served.items() if has_caught_up]
        if any(owner in survey.silent or owner in survey.slow for owner in local):
            # Another region stands in for owners that are still being filled, but not for those
            # that may have the only replicas of a write.
            caught_up = [owner for owner in caught_up if owner in local]
        return len(caught_up) >= len(local) - len(local) // 2


def _has_nothing_yet(total: LocalCandidates) -> bool:
    """Return whether a consumer would take a result for the end of its changes."""
    return not (total.refused or total.candidates or total.is_searching or total.is_full)


def _has_nothing(response: LocalCandidates) -> bool:
    """Return whether an owner will have no candidates in these partitions until it is written."""
    return not (
        response.refused
        or response.candidates
        or response.backlog
        or response.is_searching
        or response.is_full
        or response.in_first_scan
    )

"""Asks one owner of each partition for a consumer's candidates, and combines the responses.

The first owner in this region is preferred, whichever node asks. The same owner therefore serves a
partition for as long as it is available, and the others need not scan it. If that owner refuses or
does not respond, the next one is asked, and finally the owners that are still catching up.

A targeted survey skips an owner that had nothing in the same partitions, and has reported no write
of a record or a receipt since.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.features.targeted_search import TargetedSearch
from kvorum.protocol.internal_errors import OpenRequest
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages.consumers import LocalCandidates, LocalCandidatesQuery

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
        on_done: Callable[[LocalCandidates], None],
    ) -> None:
        self.request = request  # The client's request that waits for this survey.
        self.receipts_table = receipts_table
        self.limit = limit
        self.slow = slow  # The members that are asked last.
        self.on_done = on_done
        self.total = LocalCandidates(0, [], [])
        self.attempts: dict[int, int] = {}  # The number of requests so far, by partition.
        self.open = 0  # The number of requests that await a response.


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

    def begin(
        self,
        request: OpenRequest,
        receipts_table: str,
        limit: int,
        targeted: TargetedSearch | None,
        on_done: Callable[[LocalCandidates], None],
    ) -> None:
        """Survey all partitions. In the result, ``refused`` has those that no owner has served."""
        now = self._shared.env.now
        slow = [member for member, until in self._slow_until.items() if until > now]
        survey = _Survey(request, receipts_table, limit, slow, on_done)
        survey.open = 1
        self._ask(survey, list(range(self._shared.ring.partitions)), targeted)
        self._end_request(survey)

    def _ask(
        self, survey: _Survey, partitions: list[int], targeted: TargetedSearch | None = None
    ) -> None:
        """Request each partition from the next of its owners."""
        shared = self._shared
        assigned: dict[tuple[int, bool], list[int]] = {}
        for partition in partitions:
            attempt = survey.attempts.get(partition, 0)
            survey.attempts[partition] = attempt + 1
            choice = self._choice(survey, partition, attempt)
            if choice is None:
                survey.total.refused.append(partition)
            else:
                assigned.setdefault(choice, []).append(partition)
        if targeted is not None:
            assigned = {
                (owner, caught_up_only): numbers
                for (owner, caught_up_only), numbers in assigned.items()
                if not (caught_up_only and targeted.recall(owner) == numbers)
            }
        for (owner, caught_up_only), numbers in assigned.items():
            limit = -(-survey.limit // len(assigned))
            query = LocalCandidatesQuery(0, survey.receipts_table, numbers, limit, caught_up_only)
            survey.open += 1
            keeper = targeted if caught_up_only else None
            on_result = partial(self._on_result, survey, keeper, owner, numbers)
            if owner == shared.me:
                on_result(self._serve(owner, query))
            elif not shared.queries.ask(owner, query, LocalCandidates, on_result):
                on_result(NoResponse.DISCONNECTED)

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
        partitions: list[int],
        response: LocalCandidates | NoResponse,
    ) -> None:
        """Add an owner's response to its survey, and ask other owners for what it did not serve."""
        if response is NoResponse.TIMED_OUT:
            self._slow_until[owner] = self._shared.env.now + SLOW_OWNER_PENALTY_US
        if isinstance(response, NoResponse):
            response = LocalCandidates(0, refused=partitions)
        elif targeted is not None and _has_nothing(response):
            targeted.keep(owner, partitions)
        total = survey.total
        total.candidates += response.candidates
        total.backlog += response.backlog
        total.is_searching |= response.is_searching
        total.is_full |= response.is_full
        total.in_first_scan |= response.in_first_scan
        if response.idle_for >= 0 and not 0 <= total.idle_for < response.idle_for:
            total.idle_for = response.idle_for
        with survey.request:
            if response.refused:
                refused = set(response.refused)
                self._ask(survey, [partition for partition in partitions if partition in refused])
            self._end_request(survey)

    def _end_request(self, survey: _Survey) -> None:
        survey.open -= 1
        if not survey.open:
            survey.on_done(survey.total)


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

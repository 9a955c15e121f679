"""Deliberate mistakes in keeping transactions whole across a failover.

``tests/simulation/dynamodb/test_failovers.py`` shows that the checker catches each of them.
"""

from msgspec.structs import replace

from kvorum.dynamodb.operations.cut_feature import TransactionCuts
from kvorum.dynamodb.operations.cut_rounds import CutRounds
from kvorum.dynamodb.operations.items import transactions
from kvorum.dynamodb.operations.streams import records
from kvorum.dynamodb.operations.tables import backfill
from kvorum.features.atomic.cut_guard import CutGuard
from kvorum.features.atomic.standby_lag import StandbyLag
from kvorum.model.dynamodb_cuts import CutRecord


def keeps_whatever_has_arrived(patch):
    """Transactions get no cuts, so a failover can split them."""
    patch.setattr(CutGuard, "needs_cuts", False)


def completes_cuts_without_waiting_for_the_other_region(patch):
    patch.setattr(CutRounds, "_has_writes", lambda *_: True)


def removes_the_undo_values_of_a_cut_that_is_not_complete(patch):
    advanced = CutRecord.advanced

    def at_once(record, *arguments):
        return replace(advanced(record, *arguments), removable=record.cut)

    patch.setattr(CutRecord, "advanced", at_once)


def reports_a_lag_that_leaves_out_reverted_transactions(patch):
    patch.setattr(TransactionCuts, "describe", lambda *_: None)


def confirms_the_retry_of_a_reverted_transaction(patch):
    def as_stored(call, state):
        yield from ()
        return state

    patch.setattr(transactions, "effective_decision", as_stored)


def waits_for_every_node_of_the_primary_region(patch):
    patch.setattr(StandbyLag, "on_probe_interval", lambda _: None)


def streams_the_reversal_of_an_item(patch):
    patch.setattr(records, "NO_VISIBLE_CHANGE", b"something else")


def repairs_no_index_entries(patch):
    def restores_nothing(call, claims):
        yield from ()

    patch.setattr(backfill, "restore_claims", restores_nothing)


def waits_for_the_slowest_region(patch):
    has_writes = CutRounds._has_writes

    def all_have_writes(rounds, _, until):
        return all(has_writes(rounds, region, until) for region in rounds._others)

    patch.setattr(CutRounds, "_has_writes", all_have_writes)


def keeps_the_cuts_that_only_another_region_has(patch):
    def leading(record, _):
        own = [*record.regions.values(), of_region(record, "")]
        return max(own, key=lambda one: one.complete)

    of_region = CutRecord.of_region
    patch.setattr(CutRecord, "of_region", leading)


# The checker that must catch each mistake while one of three regions is down.
OUTAGE_CHECKERS = {
    waits_for_the_slowest_region: "lag stays",
    keeps_the_cuts_that_only_another_region_has: "lag",
}
# The checker that must catch each mistake.
CHECKERS = {
    keeps_whatever_has_arrived: "whole",
    completes_cuts_without_waiting_for_the_other_region: "whole",
    removes_the_undo_values_of_a_cut_that_is_not_complete: "whole",
    reports_a_lag_that_leaves_out_reverted_transactions: "lag",
    confirms_the_retry_of_a_reverted_transaction: "lost",
    waits_for_every_node_of_the_primary_region: "lag stays",
    streams_the_reversal_of_an_item: "stream",
}

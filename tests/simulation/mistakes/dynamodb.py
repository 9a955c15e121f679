"""Plausible bugs in the DynamoDB API, each with the checker that must catch it."""

from kvorum.dynamodb import leader_functions
from kvorum.dynamodb.api_call import ApiCall
from kvorum.dynamodb.items import transactions
from kvorum.dynamodb.store import commit_records, writes
from kvorum.dynamodb.streams import records
from kvorum.dynamodb.tables import backfill
from kvorum.features.atomic.mutations import FUNCTIONS, Changed


def _does_nothing(*arguments):
    yield from ()


def _replace_function(patch, name, function):
    leader_functions.register_functions()
    patch.setitem(FUNCTIONS, name, function)
    patch.setitem(leader_functions._functions, name, function)


def applies_a_retried_call_again(patch):
    patch.setattr(ApiCall, "next_put_id", ApiCall.new_put_id)


def commits_without_all_locks(patch):
    conclude = transactions._conclude
    patch.setattr(
        transactions, "_conclude", lambda *given: conclude(*given[:-1], transactions.COMMITTED)
    )


def reads_a_snapshot_only_once(patch):
    def snapshot(call, requests):
        return (yield from commit_records.resolve_locks(call, (yield from call.send_all(requests))))

    patch.setattr(transactions, "_snapshot", snapshot)


def deletes_an_entry_that_has_other_claims(patch):
    _replace_function(patch, leader_functions.RELEASE_ENTRY, lambda *_: Changed(None))


def backfill_rewrites_no_items(patch):
    patch.setattr(backfill, "_rewrite", _does_nothing)


def streams_the_changes_of_undecided_transactions(patch):
    unlocked = records.unlocked
    patch.setattr(records, "unlocked", lambda value, is_committed: unlocked(value, True))


def releases_no_claims(patch):
    _replace_function(patch, leader_functions.RELEASE_ENTRY, lambda value, _: Changed(value))


def keeps_commit_records_forever(patch):
    _replace_function(patch, leader_functions.SET_EXPIRY, lambda value, _: Changed(value))


def reports_contention_as_a_conflict(patch):
    patch.setattr(writes, "PAUSES_MAX", 0)
    patch.setattr(writes, "THROTTLED", writes.CONFLICT)


MISTAKES = {
    reports_contention_as_a_conflict: "false conflict",
    applies_a_retried_call_again: "item",
    commits_without_all_locks: "transaction",
    reads_a_snapshot_only_once: "isolation",
    deletes_an_entry_that_has_other_claims: "index",
    backfill_rewrites_no_items: "index",
    streams_the_changes_of_undecided_transactions: "stream",
    releases_no_claims: "left behind",
    keeps_commit_records_forever: "left behind",
}

"""Plausible bugs in the DynamoDB API, each with the checker that must catch it."""

from msgspec.structs import replace

from kvorum.dynamodb.operations import leader_functions
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.items import batch, index_reads, transactions
from kvorum.dynamodb.operations.store import commit_records, writes
from kvorum.dynamodb.operations.streams import records
from kvorum.dynamodb.operations.tables import backfill, due_cleanup
from kvorum.features.atomic.description_fences import DescriptionFences
from kvorum.features.atomic.last_descriptions import LastDescriptions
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
        transactions, "_conclude", lambda *given: conclude(*given[:-2], b" any", given[-1])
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


def writes_its_item_without_waiting_for_the_batch_of_claims(patch):
    def send_in_batch(call, claims):
        batch = call.api.claim_batches.try_start()
        if not batch:
            return [b""] * len(claims)
        answers = yield from call.try_send_all(claims)
        call.api.claim_batches.finish(batch)
        return answers

    patch.setattr(writes, "_send_in_batch", send_in_batch)


def releases_no_claims(patch):
    _replace_function(patch, leader_functions.RELEASE_ENTRY, lambda value, _: Changed(value))


def keeps_commit_records_forever(patch):
    _replace_function(patch, leader_functions.SET_EXPIRY, lambda value, _: Changed(value))


def reports_contention_as_a_conflict(patch):
    patch.setattr(writes, "PAUSES_MAX", 0)
    patch.setattr(writes, "THROTTLED", writes.CONFLICT)


def drops_an_item_that_moves_during_a_query(patch):
    patch.setattr(index_reads.IndexReader, "finish", _does_nothing)


def needs_the_catalog_for_every_table(patch):
    patch.setattr(LastDescriptions, "find", lambda self, key, on_done: on_done((0, b"")))


def backfills_without_fences(patch):
    patch.setattr(backfill, "raise_fences", _does_nothing)


def accepts_writes_that_lack_the_time_to_live(patch):
    patch.setattr(DescriptionFences, "check", lambda *_: None)


def reports_a_batch_without_progress_as_a_success(patch):
    check = batch._check_some_done
    patch.setattr(
        batch,
        "_check_some_done",
        lambda failures, count: check([one for one in failures if one.status < 500], count),
    )


def expires_an_item_only_after_its_unlock(patch):
    lock_of = commit_records.lock_of

    def without_expiry(value):
        lock = lock_of(value)
        return lock and replace(lock, new_expiry=0, old_expiry=0)

    patch.setattr(commit_records, "lock_of", without_expiry)
    never_repeats_a_lost_unlock(patch)


def never_repeats_a_lost_unlock(patch):
    patch.setattr(due_cleanup, "_remove_lock", _does_nothing)


def throttles_unlocks(patch):
    patch.setattr(ApiCall, "unthrottled", lambda call, cleanup: cleanup)
    patch.setattr(ApiCall, "continues_call", lambda call, payload: False)


def throttles_the_unlock_on_which_expiry_depends(patch):
    throttles_unlocks(patch)
    expires_an_item_only_after_its_unlock(patch)


MISTAKES = {
    drops_an_item_that_moves_during_a_query: "index",
    needs_the_catalog_for_every_table: "unavailable",
    backfills_without_fences: "index",
    writes_its_item_without_waiting_for_the_batch_of_claims: "index",
    accepts_writes_that_lack_the_time_to_live: "expiry",
    reports_a_batch_without_progress_as_a_success: "batch",
    expires_an_item_only_after_its_unlock: "expiry",
    never_repeats_a_lost_unlock: "left behind",
    throttles_unlocks: "left behind",
    throttles_the_unlock_on_which_expiry_depends: "expiry",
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

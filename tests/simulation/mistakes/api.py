"""Deliberate mistakes in the meaning of public calls, which the API model must catch."""

from decimal import Decimal

from kvorum.cli.data import export
from kvorum.client.api import crdt_types, sync_table_methods
from kvorum.client.follow.worker import Worker
from kvorum.client.locks import lease
from kvorum.client.ops import requests
from kvorum.client.ops.multi_request import Update
from kvorum.errors import OutcomeUnknown
from kvorum.features.atomic import mutations
from kvorum.features.listing import gathered_pages
from kvorum.model.records import crdt_set_map
from kvorum.triggers.sources.older_records import OlderRecords
from kvorum.triggers.state.feed_position import FeedPosition
from tests.simulation.mistakes.waiting import node_keeps_no_line


def range_includes_its_end(patch):
    query = sync_table_methods.range_query

    def with_end(key, start, end, *rest):
        return query(key, start, end if end is None else f"{end}\0", *rest)

    patch.setattr(sync_table_methods, "range_query", with_end)


def delete_ignores_its_context(patch):
    make = requests.make_delete
    patch.setattr(
        requests, "make_delete", lambda table, key, context, *rest: make(table, key, None, *rest)
    )


def add_refuses_its_upper_bound(patch):
    parse = mutations._parse_addition

    def with_exclusive_maximum(payload):
        amount, minimum, maximum = parse(payload)
        return amount, minimum, maximum if maximum is None else maximum - Decimal("0.001")

    patch.setattr(mutations, "_parse_addition", with_exclusive_maximum)


def gathered_listing_ignores_disagreeing_replicas(patch):
    patch.setattr(gathered_pages, "leave_to_gets", lambda core, query, rows, disputed: rows)


def update_merges_again_after_a_lost_response(patch):
    advance = Update.advance

    def start_over(update, **options):
        if isinstance(update.request.error, OutcomeUnknown) and update._attempts:
            update.request = update._get.clone()
            return True
        return advance(update, **options)

    patch.setattr(Update, "advance", start_over)


def elements_keep_their_own_lifetimes(patch):
    patch.setattr(crdt_set_map, "with_expiry", lambda value, *arguments: value)


def removal_compares_bytes(patch):
    patch.setattr(
        crdt_types,
        "_removals_of",
        lambda found, values, remove: crdt_types.set_change(values, (), remove),
    )


def export_omits_how_elements_are_stored(patch):
    fields = export.exported_fields
    patch.setattr(
        export, "exported_fields", lambda kind, elements: {kind: fields(kind, elements)[kind]}
    )


def lock_has_no_queue(patch):
    """Neither the record nor the node keeps the order of the waiters."""
    patch.setattr(lease, "QUEUE_AFTER_US", 1 << 40)
    node_keeps_no_line(patch)


def worker_repeats_a_slow_change_with_the_same_lease(patch):
    patch.setattr(Worker, "note_duration", lambda *arguments: None)


def new_trigger_starts_with_the_oldest_stored_change(patch):
    next_page = OlderRecords.next_page
    patch.setattr(OlderRecords, "next_page", lambda records: next_page(records)[:0])


def trigger_saves_its_position_before_the_listing(patch):
    save = FeedPosition.save
    patch.setattr(
        FeedPosition, "save", lambda stored, position, listing=None: save(stored, position)
    )


def listing_delivers_a_record_that_it_has_read_ahead(patch):
    patch.setattr(OlderRecords, "_unchanged", lambda records, listed: listed)

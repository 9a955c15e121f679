"""Faults that default settings once had, as deliberate mistakes.

``tests/simulation/test_consistency.py`` shows that the checks catch each of them.
"""

from functools import cache

from kvorum.client import feed
from kvorum.client.api import crdt_types
from kvorum.client.arguments import DELETE, codec_of
from kvorum.client.core import session
from kvorum.client.core.hinted_writes import HintedWrites
from kvorum.client.earlier_states import EarlierStates
from kvorum.client.ops import multi_request, requests
from kvorum.protocol.hints.holders import HintHolders
from kvorum.protocol.requests import get, put, replica_handler
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.protocol.requests.quorum_read import QuorumRead
from kvorum.wire.client_frames import READ_FIRST
from tests.simulation.mistakes.core import Patch
from tests.support.consistency.calls import OlderModel


def _wrap(patch: Patch, owner, name, replacement) -> None:
    """Replace a function with one that gets the original as its first argument."""
    original = getattr(owner, name)
    patch.setattr(owner, name, lambda *given, **named: replacement(original, *given, **named))


# Reads.


def fallback_nodes_count_for_reads(patch: Patch) -> None:
    def start(original, read, local_state):
        read.sloppy, read.is_exact = True, False
        original(read, local_state)

    _wrap(patch, QuorumRead, "start", start)


def new_disk_counts_for_reads(patch: Patch) -> None:
    patch.setattr(QuorumRead, "_is_reliable", True)


def crashed_owner_does_not_count_for_reads(patch: Patch) -> None:
    patch.setattr(QuorumRead, "_is_reliable", property(lambda read: not read.is_exact))


def reads_ignore_hints(patch: Patch) -> None:
    patch.setattr(HintHolders, "holders_for", lambda *arguments: [])


def client_forgets_who_took_its_write(patch: Patch) -> None:
    patch.setattr(HintedWrites, "on_written", lambda *arguments: None)


def fallback_nodes_are_not_the_last_resort(patch: Patch) -> None:
    patch.setattr(requests.Request, "demands_full_read", lambda *arguments: False)


def write_waits_for_one_disk(patch: Patch) -> None:
    patch.setattr(put, "disk_acks_needed", lambda durability, w: 1)


def feed_ends_without_confirmation(patch: Patch) -> None:
    def fetch(original, reader, wait, is_repeated=False, confirms_end=False):
        return original(reader, wait, is_repeated)

    _wrap(patch, feed.Reader, "_fetch", fetch)


def objects_answer_from_their_first_read(patch: Patch) -> None:
    for kind in (crdt_types.Set, crdt_types.Map):
        patch.setattr(kind, "__hash__", object.__hash__)
        patch.setattr(kind, "read", cache(kind.read))


def loop_meets_its_own_writes(patch: Patch) -> None:
    patch.setattr(EarlierStates, "reads_before", lambda *arguments: [])


# Writes.


def removal_needs_no_owner(patch: Patch) -> None:
    patch.setattr(put, "removes_what_it_reads", lambda *arguments: False)


def writes_need_owners(patch: Patch) -> None:
    patch.setattr(QuorumRead, "prepare_write", lambda *arguments: None)


def put_is_blind(patch: Patch) -> None:
    def make_put(original, *arguments):
        request = original(*arguments)
        if request.replaces_by_default:
            request.flags &= ~READ_FIRST
        return request

    _wrap(patch, requests, "make_put", make_put)


def sends_digests_of_all_records(patch: Patch) -> None:
    """This is no mistake. It makes the small records of the simulation count as large."""
    patch.setattr(get, "SMALL_RECORD_BYTES", 0)


def peer_confirms_any_digest(patch: Patch) -> None:
    sends_digests_of_all_records(patch)
    for module in (get, replica_handler):
        patch.setattr(module, "digest_for_get", lambda record: bytes(16))


def last_write_wins_by_the_clocks_alone(patch: Patch) -> None:
    def on_read(original, coordinator, record):
        request = coordinator._reading
        is_plain = coordinator.table.resolution is put.LWW_TABLE and not request.is_touch
        original(coordinator, b"" if is_plain else record)

    _wrap(patch, PutCoordinator, "on_read", on_read)


def addition_reads_no_lifetime(patch: Patch) -> None:
    def on_read(original, coordinator, record):
        request = coordinator._reading
        is_change = request.is_change and not request.is_touch and request.value
        resolution = coordinator.table.resolution
        is_addition = is_change and not put.removes_what_it_reads(request, resolution)
        original(coordinator, b"" if is_addition and resolution is put.SET else record)

    _wrap(patch, PutCoordinator, "on_read", on_read)


def update_is_unconditional(patch: Patch) -> None:
    patch.setattr(put, "is_outdated", lambda *arguments: False)


def update_without_return_deletes(patch: Patch) -> None:
    def init(original, update, get, merge, *options):
        original(update, get, lambda values: merge(values) or DELETE, *options)

    _wrap(patch, multi_request.Update, "__init__", init)


def update_drops_the_lifetime(patch: Patch) -> None:
    patch.setattr(multi_request.Update, "_options_for", lambda update, _: update._options)


def update_drops_unknown_fields(patch: Patch) -> None:
    patch.setattr(type(codec_of(OlderModel)), "_undecoded_parts", lambda *_: lambda data, _: data)


def touch_without_lifetime_makes_permanent(patch: Patch) -> None:
    patch.setattr(requests, "TABLE_TTL_FIRST", 0)


def touch_writes_the_value_again(patch: Patch) -> None:
    """The value gets a new dot, which a concurrent delete has not seen."""

    def as_put(original, coordinator, request, record):
        with patch.context() as inner:
            inner.setattr(put, "SIBLINGS_TABLE", None)
            return original(coordinator, request, record)

    _wrap(patch, PutCoordinator, "_touch_as_put", as_put)


def overtaken_write_is_sent_again(patch: Patch) -> None:
    patch.setattr(session, "overtake", lambda *arguments: 0)
    patch.setattr(session, "can_yield", lambda *arguments: False)

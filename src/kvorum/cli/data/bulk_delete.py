"""``kvorum delete --prefix`` and ``--stdin``: finds the records of several keys, and deletes them.

All records are found before the first one is deleted, so that the user can be told how many there
are. A key that is created after that is not deleted.
"""

from collections.abc import Callable, Mapping
from functools import partial
from itertools import chain
from typing import Any, Final

from kvorum.api.openapi_schemas import bytes_document
from kvorum.base.quantities import counted
from kvorum.cli.data.key_lines import Readings, is_from_json
from kvorum.cli.framework.common_options import table_named
from kvorum.cli.framework.error_handling import NotFound
from kvorum.cli.framework.output import (
    PARTIAL_READ_NOTE,
    json_line,
    out,
    printed_warnings,
    require_consent,
    shown,
)
from kvorum.client.arguments import BYTES, KEY_BYTES_MAX
from kvorum.client.listing import Listing, RangeWalk, range_query
from kvorum.client.results import Stored
from kvorum.client.sync_client import Client
from kvorum.errors import (
    CommandFailed,
    KvorumError,
    QuorumNotMet,
    Refused,
    SettingsInvalid,
    TooLarge,
)
from kvorum.wire.client_frames import FALLBACK_READ, MAY_MISS
from kvorum.wire.messages.listing import KeysAnswer
from kvorum.wire.messages.ranges import RangeAnswer

RecordId = tuple[bytes, bytes]  # A key and a sort key.

BATCH_SIZE: Final = 1000  # The number of requests between two updates of the progress.
KEYS_SHOWN: Final = 3
NOTHING_DELETED: Final = "nothing was deleted"


class BulkDelete:
    """One run of the command. ``write_options`` are the keyword arguments of ``delete_many``."""

    def __init__(
        self, client: Client, table: str, r: int | None, write_options: Mapping[str, Any]
    ) -> None:
        self._client = client
        self._table = client.table(table)
        self._r = r
        self._may_lower_quorum = r is None
        self._write_options = write_options
        # The search does not follow the table's ``sloppy_reads``, because it decides what exists.
        self._is_sloppy = bool(write_options["sloppy"])
        # Whether the user has chosen the quorums, and so accepts what they can miss.
        self._accepts_partial = self._is_sloppy or r is not None or write_options["w"] is not None
        self._records: dict[RecordId, None] = {}
        self._missing: list[bytes] = []  # The keys that were named, but have no record.
        self._is_partial = False  # Whether a read has had fewer than ``r`` up-to-date owners.

    def find_prefixes(self, prefixes: list[bytes]) -> None:
        """Select all records of the keys that begin with one of the prefixes."""
        for prefix in prefixes:
            self._with_available_quorum(partial(self._find_prefix, prefix))

    def find_keys(self, lines: list[Readings]) -> None:
        """Select all records of the listed keys. Raises if a line can mean two existing keys."""
        self._with_available_quorum(partial(self._find_keys, lines))
        found = {key for key, _ in self._records}
        for readings in lines:
            existing = [key for key in readings if key in found]
            if len(existing) > 1:
                raise _ambiguity_error(existing)
            if self._is_partial:
                # A line of ``keys --json`` is exact, so its other readings need not be ruled out.
                for key in readings[:1] if is_from_json(readings) else readings:
                    if key not in found:
                        raise _unseen_error(key)
            if not existing:
                self._missing.append(readings[0])

    def _with_available_quorum(self, find: Callable[[], None]) -> None:
        """Run a search with no more nodes than the deletes need."""
        while True:
            try:
                find()
                return
            except QuorumNotMet:
                if not (self._may_lower_quorum and self._lower_quorum()):
                    raise

    def _lower_quorum(self) -> bool:
        """Ask for one replica less, unless the deletes are strict or need as many themselves."""
        table, options = table_named(self._client, self._table.name), self._write_options
        r = self._r or table.r
        is_sloppy = table.sloppy if options["sloppy"] is None else options["sloppy"]
        if table.resolution == "atomic" or not is_sloppy or r <= (options["w"] or table.w):
            return False
        self._r, self._is_partial = r - 1, True
        return True

    def _find_prefix(self, prefix: bytes) -> None:
        """Select all records of the keys that begin with a prefix."""
        listing = Listing(self._table.name, prefix, self._r, self._is_sloppy)
        with printed_warnings():
            while not listing.done:
                (page,) = self._client.runtime.run_many(
                    [listing.next_page()], True, waits_for_limits=True
                )
                self._select(listing.read_page(page))
                self._note_caveats(page)

    def _find_keys(self, lines: list[Readings]) -> None:
        # The escaped form of a key can be longer than any key, and then it cannot exist as one.
        other_readings = {key for readings in lines for key in readings[1:]}
        too_long = {key for key in other_readings if len(key) > KEY_BYTES_MAX}
        keys = [key for key in dict.fromkeys(chain.from_iterable(lines)) if key not in too_long]
        with printed_warnings():
            for start in range(0, len(keys), BATCH_SIZE):
                walks = {key: self._walk(key) for key in keys[start : start + BATCH_SIZE]}
                while walks:
                    requests = [walk.next_page() for walk in walks.values()]
                    pages = self._client.runtime.run_many(requests, True, waits_for_limits=True)
                    for (key, walk), page in zip(list(walks.items()), pages, strict=True):
                        if isinstance(page, TooLarge) and key in other_readings:
                            del walks[key]
                            continue
                        if isinstance(page, KvorumError):
                            raise page
                        self._select([(one.key, one.sort_key) for one in walk.read_page(page)])
                        self._note_caveats(page)
                        if walk.done:
                            del walks[key]

    def _walk(self, key: bytes) -> RangeWalk:
        query = range_query(key, None, None, False, self._r, self._is_sloppy)
        return RangeWalk(self._table.name, query, None, BYTES)

    def _note_caveats(self, page: object) -> None:
        if isinstance(page, KeysAnswer | RangeAnswer):
            caveats = FALLBACK_READ | (MAY_MISS if self._may_lower_quorum else 0)
            self._is_partial |= page.flags & caveats != 0

    def _select(self, records: list[RecordId]) -> None:
        self._records.update(dict.fromkeys(records))
        out.count(len(self._records))

    def run(self, yes: bool, has_read_stdin: bool) -> None:
        """Say what is selected, ask for confirmation, and delete it."""
        name, records = self._table.name, list(self._records)
        keys = list(dict.fromkeys(key for key, _ in records))
        if self._missing:
            out.note(f"not found: {counted(len(self._missing), 'key')} {_examples(self._missing)}")
        if not records and self._is_partial:
            raise QuorumNotMet(
                f"{NOTHING_DELETED}: too few owners are available, and those that responded have "
                "no such key"
            )
        if not records:
            raise NotFound(f"{NOTHING_DELETED}: table {name!r} has no such key")
        amount = counted(len(keys), "key")
        if len(records) > len(keys):
            amount += f" with {counted(len(records), 'record')}"
        selection = f"{amount} of table {name!r} {_examples(keys)}"
        if yes:
            out.note(f"deleting {selection}")
        out.clear_progress()
        question = f"Delete {selection}? This cannot be undone."
        refusal = f"{selection} {'was' if len(keys) == 1 else 'were'} not deleted"
        require_consent(question, yes, refusal, has_read_stdin=has_read_stdin)
        self._delete(records)
        missing = [bytes_document(key) for key in self._missing]
        counts = {"keys": len(keys), "records": len(records)}
        has_failed = self._is_partial and not self._accepts_partial
        outcome = "partial" if has_failed else "ok"
        out.json(
            {"outcome": outcome, **counts, "missing": missing, "partial_read": self._is_partial}
        )
        if self._is_partial:
            out.note(PARTIAL_READ_NOTE)
        out.line(f"{outcome}: {amount} deleted")
        if has_failed:
            raise CommandFailed(
                "some keys or values may remain. Run the command again when `kvorum status` "
                "reports a healthy cluster, or accept a partial result with --sloppy"
            )

    def _delete(self, records: list[RecordId]) -> None:
        deleted = 0
        for start in range(0, len(records), BATCH_SIZE):
            batch = records[start : start + BATCH_SIZE]
            results = self._table.delete_many(batch, return_exceptions=True, **self._write_options)
            errors = [result for result in results if isinstance(result, KvorumError)]
            self._is_partial |= any(isinstance(one, Stored) and one.partial_read for one in results)
            deleted += len(batch) - len(errors)
            if not deleted and all(isinstance(error, Refused) for error in errors):
                raise errors[0]
            if errors:
                raise CommandFailed(
                    f"only {deleted:,} of {counted(len(records), 'record')} are known to be "
                    "deleted; run the command again to delete the others. The first failure: "
                    f"{errors[0]}"
                )
            out.count(deleted, deleted / len(records))


def _unseen_error(key: bytes) -> QuorumNotMet:
    return QuorumNotMet(
        f"{NOTHING_DELETED}: too few owners are available to tell whether the key '{shown(key)}' "
        "exists. To delete the keys that one owner has, add --r 1"
    )


def _ambiguity_error(keys: list[bytes]) -> SettingsInvalid:
    names = " or ".join(json_line(bytes_document(key)).decode().strip() for key in keys)
    return SettingsInvalid(
        f"{NOTHING_DELETED}: one line can mean the key {names}, and each of them exists. Pass the "
        "lines of `kvorum keys --json` instead, or write the keys in hexadecimal and add --hex-key"
    )


def _examples(keys: list[bytes]) -> str:
    names = [f"'{shown(key)}'" for key in keys[:KEYS_SHOWN]]
    return f"({', '.join(names)}{', ...' if len(keys) > KEYS_SHOWN else ''})"

"""``kvorum delete --prefix`` and ``--stdin``: finds the records of several keys, and deletes them.

All records are found before the first one is deleted, so that the user can be told how many there
are. A key that is created after that is not deleted.
"""

import sys
from collections.abc import Iterator, Mapping
from typing import Any, Final

from kvorum.admin.json_views import counted
from kvorum.cli.framework.common_options import table_named
from kvorum.cli.framework.error_handling import NotFound, using
from kvorum.cli.framework.output import out, records_text, require_consent, shown
from kvorum.cli.framework.read_warnings import PARTIAL_READ_NOTE, printed_warnings
from kvorum.client.arguments import BYTES, KEY_BYTES_MAX
from kvorum.client.listing import Listing, RangeWalk, range_query
from kvorum.client.results import Stored
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed, KvorumError, QuorumNotMet, Refused, SettingsInvalid
from kvorum.http.openapi_schemas import bytes_document

RecordId = tuple[bytes, bytes]  # A key and a sort key.

BATCH_SIZE: Final = 1000  # The number of requests between two updates of the progress.
KEYS_SHOWN: Final = 3
NOTHING_DELETED: Final = "nothing was deleted"


def read_lines() -> Iterator[bytes]:
    """Yield the lines of standard input that are not empty, without their line ends."""
    if sys.stdin is None:
        raise SettingsInvalid("the keys cannot be read: standard input is closed")
    longest = 2 * KEY_BYTES_MAX + 2  # A key in hexadecimal, and CRLF.
    with using("standard input"):
        while line := sys.stdin.buffer.readline(longest + 1):
            if len(line) > longest:
                raise SettingsInvalid(f"{NOTHING_DELETED}: a line is too long to be a key")
            if key := line.removesuffix(b"\n").removesuffix(b"\r"):
                yield key


class BulkDelete:
    """One run of the command. ``write_options`` are the keyword arguments of ``delete_many``."""

    def __init__(
        self, client: Client, table: str, r: int | None, write_options: Mapping[str, Any]
    ) -> None:
        self._client = client
        self._table = client.table(table)
        self._r = r
        self._write_options = write_options
        self._records: dict[RecordId, None] = {}
        self._missing: list[bytes] = []  # The keys that were named, but have no record.
        self._is_partial = False  # Whether a read has had fewer than ``r`` up-to-date owners.

    def find(self, given: list[bytes], are_prefixes: bool) -> None:
        """Select the records of keys or prefixes, with no more nodes than the deletes need."""
        may_lower = self._r is None
        while True:
            try:
                if not are_prefixes:
                    self._find_keys(given)
                for prefix in given if are_prefixes else ():
                    self._find_prefix(prefix)
                return
            except QuorumNotMet:
                if not (may_lower and self._lower_quorum()):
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
        listing = Listing(self._table.name, prefix, self._r, self._write_options["sloppy"])
        with printed_warnings():
            while not listing.done:
                (page,) = self._client.runtime.run_many(
                    [listing.next_page()], True, waits_for_limits=True
                )
                self._select(listing.read_page(page))

    def _find_keys(self, keys: list[bytes]) -> None:
        """Select all records of these keys."""
        with printed_warnings():
            for start in range(0, len(keys), BATCH_SIZE):
                walks = [self._walk(key) for key in keys[start : start + BATCH_SIZE]]
                while walks:
                    requests = [walk.next_page() for walk in walks]
                    pages = self._client.runtime.run_many(requests, False, waits_for_limits=True)
                    for walk, page in zip(walks, pages, strict=True):
                        self._select([(one.key, one.sort_key) for one in walk.read_page(page)])
                    walks = [walk for walk in walks if not walk.done]
        found = {key for key, _ in self._records}
        self._missing = [key for key in keys if key not in found]

    def _walk(self, key: bytes) -> RangeWalk:
        query = range_query(key, None, None, False, self._r, self._write_options["sloppy"])
        return RangeWalk(self._table.name, query, None, BYTES)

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
            amount += f" with {records_text(len(records))}"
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
        out.json({"outcome": "ok", **counts, "missing": missing, "partial_read": self._is_partial})
        if self._is_partial:
            out.note(PARTIAL_READ_NOTE)
        out.line(f"ok: {amount} deleted")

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
                    f"only {deleted:,} of {records_text(len(records))} are known to be deleted; "
                    f"run the command again to delete the others. The first failure: {errors[0]}"
                )
            out.count(deleted, deleted / len(records))


def _examples(keys: list[bytes]) -> str:
    names = [repr(shown(key)) for key in keys[:KEYS_SHOWN]]
    return f"({', '.join(names)}{', ...' if len(keys) > KEYS_SHOWN else ''})"

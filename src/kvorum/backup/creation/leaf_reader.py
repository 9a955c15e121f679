"""Reads Merkle tree leaves from several nodes at once, and appends them to a data file.

A node serves a backup within its background budget, so the time of a backup is mostly spent waiting
for nodes. Each node therefore always has one request, and receives the next request before the
client writes the previous page.

The records of a leaf must be contiguous in the file, but a page can end in the middle of a leaf.
Such records stay in memory until the rest of the leaf arrives. If they exceed ``BUFFER_BYTES_MAX``,
they are written, and the pages of the other nodes wait until that leaf is complete.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence, Set
from typing import Final, NamedTuple

from kvorum.backup.formats.data_file import DataFile, LeafSnapshot, empty_snapshot
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.model.key_hashing import table_id_of
from kvorum.model.merkle import LEAVES, entry_hash, leaf_of, leaf_start
from kvorum.wire.messages.backup import CopyAnswer, CopyQuery

# A request lists at most this many leaves, because the node validates the list for every page.
LEAVES_PER_REQUEST: Final = 1_024
BUFFER_BYTES_MAX: Final = 4 << 20  # For each node.

Rows = list[tuple[bytes, bytes]]  # Engine keys with their stored records.


class Page(NamedTuple):
    """The result of one request to a member."""

    member: int
    records: int  # The number of records that were received, not counting omitted ones.
    # The leaves that this page has completed: the hash of all their records, including the omitted
    # ones, and the snapshot.
    leaves: list[tuple[int, LeafSnapshot]]
    error: KvorumError | None = None  # After an error, the member receives no further request.
    unreliable: Sequence[int] = ()  # See ``CopyAnswer.unreliable``.


class _Source:
    """The leaves that remain to be read from one member."""

    def __init__(self, member: int, leaves: list[int], hints: bool) -> None:
        self._hints = hints
        self.member = member
        self._leaves = leaves
        self._first = 0  # The index in ``_leaves`` at which the current request begins.
        self.request = self._request(b"")
        # The records of an incomplete leaf that have not been written yet.
        self.buffered: Rows = []
        # For each incomplete leaf, the combined hash of the records that were omitted.
        self.omitted: dict[int, int] = {}

    def advance(self, response: CopyAnswer) -> bool:
        """Prepare the request for the next page. Return False if all leaves have been read."""
        if response.next:
            self._first = bisect_left(self._leaves, leaf_of(response.next))
        else:
            self._first += LEAVES_PER_REQUEST
        if self._first >= len(self._leaves):
            return False
        self.request = self._request(response.next)
        return True

    def _request(self, start: bytes) -> ControlRequest[CopyAnswer]:
        leaves = self._leaves[self._first : self._first + LEAVES_PER_REQUEST]
        query = CopyQuery(0, leaves, start, self._hints)
        request = ControlRequest(query, CopyAnswer, target=self.member)
        # Do not resend a slow request, because that would only add to the node's load.
        request.repeatable = False
        return request


class LeafReader:
    """Copies leaves from the nodes of a cluster into one data file."""

    def __init__(self, client: Client, file: DataFile, omitted_tables: Set[bytes]) -> None:
        """The records of the tables whose ids are in ``omitted_tables`` are not written."""
        self._omitted_tables = omitted_tables
        self._client = client
        self._file = file
        # The source whose incomplete leaf is at the end of the file, and the number of that leaf.
        self._writer: _Source | None = None
        self._open_leaf = LEAVES

    def read(self, leaves_by_member: dict[int, list[int]], hints: bool = False) -> Iterator[Page]:
        """Copy the given leaves, which must be ascending, and yield the result of each request.

        With ``hints``, the members' hints are copied instead of their records.
        """
        client = self._client
        sources = [_Source(member, leaves, hints) for member, leaves in leaves_by_member.items()]
        call = client.runtime.new_call()
        client.runtime.submit([source.request for source in sources], call)
        while sources:
            unfinished = call.open
            ready = [source for source in sources if self._is_ready(source)]
            if not ready:
                call.enough = unfinished - 1
                client.runtime.wait(call, [source.request for source in sources])
                continue
            # Take turns, so that a fast node cannot keep the pages of another node waiting.
            source = ready[0]
            sources.remove(source)
            try:
                response = source.request.outcome()
            except KvorumError as error:
                self._file.abandon_leaf()
                self._writer = None
                yield Page(source.member, 0, [], error)
                continue
            if source.advance(response):
                sources.append(source)
                client.runtime.submit([source.request], call)
            yield self._save(source, response)

    def _is_ready(self, source: _Source) -> bool:
        return source.request.done and self._writer in (None, source)

    def _save(self, source: _Source, response: CopyAnswer) -> Page:
        rows = self._filter(source, response.rows) if self._omitted_tables else response.rows
        open_leaf = leaf_of(response.next) if response.next else LEAVES
        leaves = [
            (snapshot.hash ^ source.omitted.pop(snapshot.leaf, 0), snapshot)
            for snapshot in self._write(source, source.buffered + rows, open_leaf)
        ]
        # In these leaves, all records were omitted.
        for leaf in [leaf for leaf in source.omitted if leaf < open_leaf]:
            leaves.append((source.omitted.pop(leaf), empty_snapshot(leaf)))
        return Page(source.member, len(rows), leaves, unreliable=response.unreliable)

    def _filter(self, source: _Source, rows: Rows) -> Rows:
        """Return the records to save, and add the hashes of the others to ``source.omitted``."""
        saved: Rows = []
        for row in rows:
            if table_id_of(row[0]) in self._omitted_tables:
                leaf = leaf_of(row[0])
                source.omitted[leaf] = source.omitted.get(leaf, 0) ^ entry_hash(*row)
            else:
                saved.append(row)
        return saved

    def _write(self, source: _Source, rows: Rows, open_leaf: int) -> list[LeafSnapshot]:
        """Write or buffer records, and return the snapshots of the leaves before ``open_leaf``."""
        complete = bisect_left(rows, (leaf_start(open_leaf),))
        rest = rows[complete:]
        is_continued = self._writer is source and open_leaf == self._open_leaf
        if is_continued or sum([len(stored) for _, stored in rest]) > BUFFER_BYTES_MAX:
            self._writer, self._open_leaf, source.buffered = source, open_leaf, []
            return self._file.add(rows)
        self._writer, source.buffered = None, rest
        return self._file.add(rows[:complete]) + self._file.finish()

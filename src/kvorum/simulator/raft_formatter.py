"""Describes Raft's messages for ``trace_formatter.py``.

A term is written as its counter and its candidate, such as ``2b``. Real log indexes have 16 digits,
so ``#3`` stands for the third entry after the first index that the trace has seen in that log.
"""

from collections.abc import Callable
from typing import Final

from kvorum.features.atomic.raft.append_entries import HAS_CHECKS, decode_append_entries
from kvorum.features.atomic.raft.cross_checks import split_checks
from kvorum.features.atomic.raft.entry import changes_of, is_refusal
from kvorum.features.atomic.raft.terms import is_timed, leader_of_term
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.wire.messages import Message
from kvorum.wire.messages.raft import (
    DiskProbe,
    DiskProbeResponse,
    RaftWakeUp,
    RequestVote,
    RequestVoteResponse,
)
from kvorum.wire.messages.slow_peers import SlownessNotice

RAFT_REJECTIONS: Final = (
    "stale term",
    "log mismatch",
    "non-voting",
    "reads differ",
    "reads unchecked",
)
VALUE_CHARACTERS: Final = 12

_WITHOUT_DETAILS = (RaftWakeUp, SlownessNotice, DiskProbe, DiskProbeResponse)


class RaftFormatter:
    """Formats terms, indexes and messages. ``host`` and ``key`` format names."""

    def __init__(self, host: Callable[[int], str], key: Callable[[bytes], str]) -> None:
        self._host = host
        self._key = key
        self._origins: dict[int, int] = {}  # The index that is shown as #0, by partition.
        self._timed: dict[int, int] = {}  # Timed terms are numbered as they appear.

    def term(self, term: int) -> str:
        if is_timed(term):
            number = self._timed.setdefault(term >> 16, len(self._timed) + 1)
            candidate = leader_of_term(term)
            return f"timed term {number}{self._host(candidate) if candidate else ''}"
        return f"term {term >> 16}{self._host(leader_of_term(term))}" if term else "no term"

    def index(self, partition: int, index: int) -> str:
        return f"#{index - self._origins.setdefault(partition, index)}" if index else "none"

    def append_entries(self, partition: int, body: bytes) -> str:
        term, previous, _, commit_index, _, flags, entries = decode_append_entries(body)
        checks = split_checks(entries.pop(0)) if flags & HAS_CHECKS else []
        empty = f"empty after {self.index(partition, previous)}"
        shown = ", ".join(
            f"{self.index(partition, index)} {self._entry(entry)}"
            for index, entry in enumerate(entries, previous + 1)
        )
        notes = f"{self.term(term)}, commit {self.index(partition, commit_index)}"
        notes += f", checks: {len(checks)}" if checks else ""
        return f"AppendEntries: {shown or empty}  ({notes})"

    def _entry(self, entry: bytes) -> str:
        if is_refusal(entry):
            return "refusal"
        changes = [self._change(key, stored) for key, stored in changes_of(entry)]
        return " and ".join(changes) or "no-op"

    def _change(self, key: bytes, stored: bytes) -> str:
        value = Value(split_values(record_of(stored))[0])
        if value.tombstone:
            return f"{self._key(key)} deleted"
        text = value.data[:VALUE_CHARACTERS].decode("latin-1")
        is_text = text.isascii() and text.isprintable()
        return f"{self._key(key)} = {text if is_text else 'binary'}"

    def election(self, message: Message) -> str:
        """Return the line for a message about leadership, or an empty string for any other."""
        if isinstance(message, RequestVote):
            by = message.transferred_by
            transfer = f", transferred by {self._host(by)}" if by else ""
            return f"RequestVote: {self.term(message.term)}{transfer}"
        if isinstance(message, RequestVoteResponse):
            return f"RequestVoteResponse: {self._vote(message)}"
        return type(message).__name__ if isinstance(message, _WITHOUT_DETAILS) else ""

    def _vote(self, vote: RequestVoteResponse) -> str:
        if vote.granted:
            return "yes" if vote.is_voting else "yes, but non-voting"
        if vote.is_unsynced:
            return "yes, but not synced"
        if vote.leader:
            return f"no, {self._host(vote.leader)} is the leader"
        if vote.current_term > vote.term:
            return f"no, I am in {self.term(vote.current_term)}"
        return "no, your log is behind"

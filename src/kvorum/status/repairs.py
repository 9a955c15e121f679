"""Summarizes pending repairs and repair activity from the statuses of all nodes.

Pending repairs are undelivered hints, partitions that are catching up, and replicas that differ.
The activity is taken from the nodes' counters.
"""

from collections import Counter
from typing import Any, Final

import msgspec

from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.wire.messages import UNEQUAL, PeerStatus

# The maximum length of a list of node pairs. A limit is needed because 100 nodes form 9,900 pairs.
ROWS_MAX: Final = 100

# The counters of repair work by category. A test checks that new counters are classified.
WORK: Final[dict[str, tuple[str, ...]]] = {
    "hints": (
        "hints_sent",
        "hint_refusals_met",
        "hints_taken",
        "hints_refused",
        "hints_shed",
        "hints_damaged",
        "fallback_puts",
        "fallback_reads",
    ),
    "handoff": ("hints_offered", "hints_put_off", "hints_handed"),
    "repair": ("read_repairs", "own_repairs", "resent_puts", "quarantined"),
    "exchange": (
        "exchange_rounds",
        "exchange_equal",
        "exchange_narrowed",
        "exchange_leaves",
        "exchange_sent",
        "exchange_bytes",
        "exchange_received",
        "caught_up",
        "records_scanned",
        "leaves_mended",
    ),
    "reaping": (
        "reap_rounds",
        "reap_rounds_void",
        "reaped_records",
        "retired_actors",
        "stale_generations",
        "partitions_set_aside",
        "partitions_left",
        "records_set_aside",
        "dropped_records",
    ),
}
# The fields of a node's status that count its pending work.
TO_DO: Final = (
    "partitions_behind",
    "partitions_not_ready",
    "leaves_stale",
    "records_aside",
    "deletes_noted",
    "partitions_unlisted",
)


class Owed(
    msgspec.Struct,
    frozen=True,
    forbid_unknown_fields=True,
    rename={"size": "bytes", "waiting": "oldest_us"},
):
    """The hints that one node holds for one owner."""

    keeper: str
    owner: str
    hints: int
    size: int  # In bytes.
    waiting: int  # The age of the oldest hint in microseconds.


class Unequal(msgspec.Struct, forbid_unknown_fields=True):
    """Two nodes whose replicas differed when anti-entropy last compared them."""

    node: str
    peer: str


def _counts(name: str, fields: tuple[str, ...]) -> Any:
    """Define a struct type with the given integer fields."""
    return msgspec.defstruct(name, [(field, int) for field in fields], forbid_unknown_fields=True)


ToDo: Any = _counts("ToDo", TO_DO)
_KINDS: Final = {kind: _counts(kind.capitalize(), counters) for kind, counters in WORK.items()}
Work: Any = msgspec.defstruct("Work", [*_KINDS.items()], forbid_unknown_fields=True)


class Repairs(msgspec.Struct, forbid_unknown_fields=True):
    """Pending repairs, and the counters of repair work."""

    at_us: int
    hints: int
    hint_bytes: int
    hints_oldest_us: int
    owed: list[Owed]
    owed_left_out: int
    differ: list[Unequal]
    differ_left_out: int
    to_do: dict[str, ToDo]  # The pending work by node name.
    work: Work


def _pairs(statuses: Statuses) -> list[tuple[str, PeerStatus]]:
    return [(name, peer) for name, answer in answers_in(statuses).items() for peer in answer.peers]


def hints_owed(statuses: Statuses) -> list[Owed]:
    """Return the undelivered hints for each pair of nodes."""
    return [
        Owed(name, peer.name, peer.hints, peer.hint_bytes, peer.hints_waiting)
        for name, peer in _pairs(statuses)
        if peer.hints
    ]


def repairs_document(statuses: Statuses, wall: int) -> Repairs:
    """Return the repair summary. ``wall`` is the current Unix time in microseconds."""
    owed = sorted(hints_owed(statuses), key=lambda backlog: -backlog.waiting)
    differ = [(name, peer.name) for name, peer in _pairs(statuses) if peer.equal_for == UNEQUAL]
    answers = answers_in(statuses)
    totals = Counter[str]()
    for answer in answers.values():
        totals.update(answer.counters)
    return Repairs(
        at_us=wall,
        hints=sum(answer.hints for answer in answers.values()),
        hint_bytes=sum(answer.hint_bytes for answer in answers.values()),
        hints_oldest_us=max((backlog.waiting for backlog in owed), default=0),
        owed=owed[:ROWS_MAX],
        owed_left_out=max(len(owed) - ROWS_MAX, 0),
        differ=[Unequal(*pair) for pair in differ[:ROWS_MAX]],
        differ_left_out=max(len(differ) - ROWS_MAX, 0),
        to_do={
            name: ToDo(*(getattr(answer, field) for field in TO_DO))
            for name, answer in answers.items()
        },
        work=Work(*(kind(*map(totals.__getitem__, WORK[name])) for name, kind in _KINDS.items())),
    )

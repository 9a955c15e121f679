"""What is still to be repaired in a cluster, and what is being done about it.

Made out of what the nodes say of themselves, as ``kvorum status`` is: what waits (hints for each
owner, partitions that have to catch up, copies that differ) and the counters of the work itself.
"""

from collections import Counter
from typing import Any, Final

import msgspec

from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.wire.messages import UNEQUAL, PeerStatus

ROWS_MAX: Final = 100  # of hints, and of pairs that differ: a hundred nodes have 9,900 pairs

# Counters of the work, by its kind. A test sees to it that a new one stands here or below.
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
# Fields of the status that say what a node itself has yet to do.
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
    """Hints that one node keeps for one owner."""

    keeper: str
    owner: str
    hints: int
    size: int  # bytes
    waiting: int  # microseconds that the oldest has waited


class Unequal(msgspec.Struct, forbid_unknown_fields=True):
    """Two nodes whose copies differed when they were last compared."""

    node: str
    peer: str


def _counts(name: str, fields: tuple[str, ...]) -> Any:
    """Return a struct with a number in each field."""
    return msgspec.defstruct(name, [(each, int) for each in fields], forbid_unknown_fields=True)


ToDo: Any = _counts("ToDo", TO_DO)
_KINDS: Final = {kind: _counts(kind.capitalize(), counters) for kind, counters in WORK.items()}
Work: Any = msgspec.defstruct("Work", [*_KINDS.items()], forbid_unknown_fields=True)


class Repairs(msgspec.Struct, forbid_unknown_fields=True):
    """The repairs that are still due, and the counters of that work."""

    at_us: int
    hints: int
    hint_bytes: int
    hints_oldest_us: int
    owed: list[Owed]
    owed_left_out: int
    differ: list[Unequal]
    differ_left_out: int
    to_do: dict[str, ToDo]  # by node
    work: Work


def _pairs(statuses: Statuses) -> list[tuple[str, PeerStatus]]:
    return [(name, peer) for name, answer in answers_in(statuses).items() for peer in answer.peers]


def hints_owed(statuses: Statuses) -> list[Owed]:
    """Return how many hints each node keeps for each other one."""
    return [
        Owed(name, peer.name, peer.hints, peer.hint_bytes, peer.hints_waiting)
        for name, peer in _pairs(statuses)
        if peer.hints
    ]


def repairs_document(statuses: Statuses, wall: int) -> Repairs:
    """Return all of it. ``wall``: when, in microseconds."""
    owed = sorted(hints_owed(statuses), key=lambda one: -one.waiting)
    differ = [(name, peer.name) for name, peer in _pairs(statuses) if peer.equal_for == UNEQUAL]
    answers = answers_in(statuses)
    done = Counter[str]()
    for answer in answers.values():
        done.update(answer.counters)
    return Repairs(
        at_us=wall,
        hints=sum(answer.hints for answer in answers.values()),
        hint_bytes=sum(answer.hint_bytes for answer in answers.values()),
        hints_oldest_us=max((one.waiting for one in owed), default=0),
        owed=owed[:ROWS_MAX],
        owed_left_out=max(len(owed) - ROWS_MAX, 0),
        differ=[Unequal(*pair) for pair in differ[:ROWS_MAX]],
        differ_left_out=max(len(differ) - ROWS_MAX, 0),
        to_do={
            name: ToDo(*(getattr(answer, field) for field in TO_DO))
            for name, answer in answers.items()
        },
        work=Work(*(kind(*map(done.__getitem__, WORK[name])) for name, kind in _KINDS.items())),
    )

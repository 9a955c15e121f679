"""The part of ``kvorum status`` that shows what uses each node's disk."""

from typing import Final

from kvorum.base.quantities import size_text
from kvorum.cli.framework.output import YELLOW, Styled, out
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.wire.messages import StatusAnswer

# From about this size, nearly every put rewrites a page of its own in LMDB.
LMDB_RECORDS_MAX: Final = 10_000_000


def show_disk_space(statuses: Statuses) -> None:
    """Print a line for each node that reports its space, and name those that have outgrown LMDB."""
    answers = answers_in(statuses)
    for name, answer in answers.items():
        if not answer.volatile and answer.engine_bytes >= 0:
            out.line(f"disk of {name}: {_space_text(answer)}")
    outgrown = [
        name
        for name, answer in answers.items()
        if answer.engine == "lmdb" and answer.records >= LMDB_RECORDS_MAX
    ]
    if outgrown:
        text = (
            f"large for LMDB: {', '.join(outgrown)}. With {LMDB_RECORDS_MAX:,} records or more, "
            "RocksDB writes less, needs less space and detects more disk faults; see "
            "`kvorum migrate-engine --help`"
        )
        out.note(Styled(text, YELLOW))


def _space_text(answer: StatusAnswer) -> str:
    data = size_text(answer.data_bytes) if answer.data_bytes >= 0 else "not counted yet"
    text = (
        f"engine {size_text(answer.engine_bytes)} ({size_text(answer.reusable_bytes)} reusable), "
        f"log {size_text(answer.log_bytes)}"
    )
    if answer.disk_free_bytes:
        text += f", {size_text(answer.disk_free_bytes + answer.reusable_bytes)} available"
        if answer.disk_reserve_bytes:
            text += f" ({size_text(answer.disk_reserve_bytes)} reserved)"
        if answer.disk_shared_with:
            text += f", shared by {len(answer.disk_shared_with) + 1} nodes"
    return (
        f"{text}; data {data}, changes {size_text(answer.change_bytes)}, "
        f"hints {size_text(answer.hint_bytes)}"
    )

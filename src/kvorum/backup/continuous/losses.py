"""The losses of data that a log records, and whether the operator has accepted them.

Until a loss is accepted, no later state is restored by default, and the last restore point before
the loss is not pruned. An acceptance is a small file, so it does not involve the running service.
"""

from datetime import datetime
from typing import Final, NamedTuple

from kvorum.backup.continuous.log_file import Span
from kvorum.backup.continuous.periods import local_text, time_of
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.stores.store import Store
from kvorum.base.quantities import plural

FOLDER: Final = "accepted-losses"


class DataLoss(NamedTuple):
    """The span in which the service has noticed a loss of data."""

    span: Span

    @property
    def time(self) -> datetime:
        return time_of(self.span.start_us)

    @property
    def name(self) -> str:
        return f"{self.span.first_file:012}-{self.span.start_us}"

    @property
    def nodes(self) -> tuple[str, ...]:
        return self.span.verdict.nodes

    @property
    def description(self) -> str:
        nodes = self.nodes
        return (
            f"at {local_text(self.time)}, the backup service found that the data of "
            f"{plural('node', len(nodes))} {', '.join(nodes)} was lost, so later restore "
            "points may lack earlier writes"
        )

    def accept(self, store: Store) -> None:
        store.replace(f"{FOLDER}/{self.name}", self.description.encode() + b"\n")


def open_losses(timeline: Timeline) -> list[DataLoss]:
    """Return the losses that have not been accepted, oldest first."""
    losses = [DataLoss(span) for span in timeline.spans if span.verdict.is_data_loss]
    accepted = {file.name for file in timeline.files.store.list(FOLDER)} if losses else set()
    return [loss for loss in losses if loss.name not in accepted]


def held_bases(timeline: Timeline) -> set[str]:
    """Return the names of the bases that the last points before an open loss need."""
    names: set[str] = set()
    for loss in open_losses(timeline)[:1]:
        for span in reversed(timeline.spans):
            if span.order < loss.span.order and span.verdict.base is not None:
                names.add(span.verdict.base.name)
                if span.verdict.cause is None:
                    break
    return names

"""The results of a sweep: its rows, their summary, and the comparison of two runs."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Final

import msgspec

from benchmarks.sweep.groups import CONDITIONS, INTERFACES

LARGE_RATIO: Final = 10
LARGE_CHANGE: Final = 1.3
NAME_WIDTH: Final = 58
HEADING: Final = (
    f"{'':{NAME_WIDTH}} {'client, µs':>11} {'servers, µs':>11} {'per':<7} {'ratio':>7} "
    f" {'µs':>11}  reference"
)


class Row(msgspec.Struct, frozen=True):
    """The CPU time for one unit of a job, and for one unit of its reference."""

    group: str
    name: str
    unit: str
    client_us: float
    servers_us: float
    reference: str
    reference_us: float
    servers_only: bool
    ratio: float
    build: str  # The output of ``kvorum --version``.

    @property
    def title(self) -> str:
        return f"{self.group}/{self.name}"

    @property
    def cost_us(self) -> float:
        """The CPU time that the ratio counts."""
        return self.servers_us + (0 if self.servers_only else self.client_us)

    def __str__(self) -> str:
        return (
            f"{self.title:<{NAME_WIDTH}} {self.client_us:>11,.1f} {self.servers_us:>11,.1f}"
            f" {self.unit:<7} {self.ratio:>7.1f}{'s' if self.servers_only else ' '}"
            f" {self.reference_us:>11,.1f}  {self.reference}"
        )


def read_rows(file: Path) -> list[Row]:
    """Read JSON Lines. If the file has several runs, each row is taken from its last run."""
    rows = msgspec.json.Decoder(Row).decode_lines(file.read_bytes())
    return list({row.title: row for row in rows}.values())


def builds_of(rows: Sequence[Row]) -> str:
    return " and ".join(dict.fromkeys(row.build for row in rows))


def summary(rows: Sequence[Row]) -> Iterator[str]:
    """Yield the lines with the median ratio and the most expensive rows of each kind of group."""
    for kind, groups in (("Interfaces", INTERFACES), ("Conditions", CONDITIONS)):
        if chosen := [row for row in rows if row.group in groups]:
            large = [row for row in chosen if row.ratio > LARGE_RATIO]
            yield ""
            yield (
                f"{kind}: the median ratio of {len(chosen)} rows is "
                f"{median(row.ratio for row in chosen):.2f}. "
                f"Rows over {LARGE_RATIO} times their reference: {len(large)}."
            )
            yield from map(str, sorted(large, key=lambda row: -row.ratio))


def changes(rows: Sequence[Row], baseline: Sequence[Row]) -> Iterator[str]:
    """Yield the lines with the rows whose cost differs much from that in an earlier run."""
    earlier = {row.title: row for row in baseline if row.cost_us and row.reference_us}
    # The factors by which the cost of a row and of its reference have grown.
    factors = [
        (row.cost_us / old.cost_us, row.reference_us / old.reference_us, row.title)
        for row in rows
        if (old := earlier.get(row.title))
    ]
    yield ""
    yield f"Rows that were also measured for {builds_of(baseline)}: {len(factors)} of {len(rows)}."
    if not factors:
        return
    yield (
        f"In the median, a row costs {median(one[0] for one in factors):.2f} times as much as "
        f"there, and a reference {median(one[1] for one in factors):.2f} times."
    )
    factors.sort(reverse=True)
    for heading, chosen in (
        ("More expensive", [one for one in factors if one[0] >= LARGE_CHANGE]),
        ("Cheaper", [one for one in factors if one[0] <= 1 / LARGE_CHANGE]),
    ):
        title = f"{heading} by a factor of at least {LARGE_CHANGE}: {len(chosen)}"
        yield f"\n{title:<{NAME_WIDTH}} {'row':>7} {'reference':>10}"
        for cost, reference, name in chosen:
            yield f"{name:<{NAME_WIDTH}} {cost:>7.2f} {reference:>10.2f}"

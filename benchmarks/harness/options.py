"""The command-line options that several benchmarks share."""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from benchmarks.harness.installations import BuildUnusable, package_in

Seconds = Annotated[float, typer.Option(help="Duration of each measurement.")]
Rounds = Annotated[int, typer.Option(help="Number of rounds. Medians are reported.")]
Keys = Annotated[
    int, typer.Option(help="Number of keys, which are all written before the measurement.")
]
Check = Annotated[bool, typer.Option("--check", help="Exit with code 1 if a limit is exceeded.")]
Results = Annotated[Path, typer.Option(help="Directory for the JSON Lines result files.")]
IsCompiled = Annotated[
    bool, typer.Option("--compiled", help="Use the compiled build. Compiling takes minutes.")
]


def _package(folder: Path | None) -> Path | None:
    try:
        return None if folder is None else package_in(folder)
    except BuildUnusable as error:
        raise typer.BadParameter(str(error)) from None


BASELINE = typer.Option(
    callback=_package,
    help="The build to compare with: a virtual environment, or a directory with a kvorum package.",
)
Build = Annotated[
    Path | None,
    typer.Option(callback=_package, help="A build to measure instead of the working tree."),
]
Records = Annotated[int, typer.Option(min=1, help="Number of records in the cluster.")]


def require_some(chosen: Sequence[object], only: Sequence[str]) -> None:
    """Reject an empty selection, so that a typo in ``--only`` cannot make ``--check`` pass."""
    if not chosen:
        raise typer.BadParameter(
            f"no measurement matches {' and '.join(map(repr, only))}", param_hint="--only"
        )

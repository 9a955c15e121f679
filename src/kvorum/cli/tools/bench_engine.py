"""The ``kvorum bench-engine`` command, which compares storage engines on this machine's disk."""

from html import escape
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Annotated, Final

from kvorum.base.file_errors import using
from kvorum.cli.framework.common_options import directory
from kvorum.cli.framework.output import out
from kvorum.cli.node.settings import SettingsFile, read_config
from kvorum.errors import CommandFailed
from kvorum.storage.engine import StorageError

if TYPE_CHECKING:
    from kvorum.server.disk.engine_benchmark import EngineResults

# The label and number format of each measurement, in the order of the table.
MEASURES: Final = {
    "put_1": ("durable puts/s, 1 in flight", "{:,.0f}"),
    "put_64": ("durable puts/s, 64 in flight", "{:,.0f}"),
    "put_1024": ("durable puts/s, 1,024 in flight", "{:,.0f}"),
    "share_64": ("64 in flight, share of append and fdatasync", "{:.2f}"),
    "load": ("load, records/s", "{:,.0f}"),
    "get_hot": ("get of a hot key, µs", "{:,.1f}"),
    "get_cold": ("get with empty caches, µs", "{:,.1f}"),
    "scan": ("scan, rows/s", "{:,.0f}"),
    "scan_back": ("scan backwards, rows/s", "{:,.0f}"),
    "drop": ("drop of 1/16 of the records, ms", "{:,.0f}"),
    "open": ("open after a crash, ms", "{:,.0f}"),
    "space": ("space on disk / size of the data", "{:.2f}"),
}
# The layout of the chart. Sizes are in pixels.
WIDTH: Final = 760
COLUMNS: Final = 2
BAR: Final = 18
LABEL: Final = 64
COLORS: Final = ("#4269d0", "#efb118", "#ff725c", "#6cc5b0", "#3ca951", "#a463f2", "#97bbf5")


def bench_engine(
    engines: Annotated[
        str,
        "NAME,...",
        "The storage engines to compare, separated by commas, for example rocksdb,lmdb.",
    ] = "lmdb,rocksdb,sqlite",
    folder: Annotated[
        Path | None,
        "--data DIR",
        "A directory on the disk that you want to measure. The default is the system's "
        "temporary directory.",
        {"check": directory},
    ] = None,
    records: Annotated[
        int, "--records N", "The number of records to load.", {"min": 1000}
    ] = 100_000,
    value_bytes: Annotated[
        int, "--value-bytes N", "The size of each value in bytes.", {"min": 1}
    ] = 1000,
    seconds: Annotated[
        float, "--seconds SECONDS", "How long to run each put benchmark.", {"min": 0.01}
    ] = 3.0,
    plot: Annotated[
        Path | None, "--plot FILE", "Write a bar chart of the results to this SVG file."
    ] = None,
    config: SettingsFile = None,
) -> None:
    """Measure storage engines on this machine's disk.

    The data is written to a temporary folder that is removed afterwards. An engine that uses a
    database server needs an empty database, and the data is not removed from that database.
    """
    # Imported here so that --help does not load the engines.
    from kvorum.server.disk.engine_benchmark import measure
    from kvorum.server.disk.engine_registry import find_engine

    url = read_config(config).engine_url
    names = engines.split(",")
    for name in names:
        if not find_engine(name).capabilities.durable:
            raise CommandFailed(
                f"the engine {name} cannot be measured, because it does not store data on disk"
            )
    results: dict[str, EngineResults] = {}
    for name in names:
        with TemporaryDirectory(prefix="kvorum-bench-", dir=folder) as scratch:
            try:
                results[name] = measure(
                    name, Path(scratch), url, records, value_bytes, seconds, out.progress
                )
            except (StorageError, OSError) as error:
                raise CommandFailed(f"{name}: {error}") from error
    if plot is not None:
        title = f"Storage engines: {records:,} records of {value_bytes:,} bytes"
        with using(plot, CommandFailed):
            plot.write_text(draw_bars(title, results))
    out.json({"records": records, "value_bytes": value_bytes, "engines": results})
    _show(results)


def _show(results: "dict[str, EngineResults]") -> None:
    rows = [
        [text, *(form.format(figures[key]) for figures in results.values())]
        for key, (text, form) in MEASURES.items()
    ]
    out.table(["measure", *(f">{name}" for name in results)], rows)


def draw_bars(title: str, results: "dict[str, EngineResults]") -> str:
    """Render the results as SVG, with one bar chart per measurement, each on its own scale."""
    width = WIDTH // COLUMNS
    height = len(results) * BAR + 44
    rows = -(-len(MEASURES) // COLUMNS)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {rows * height + 36}" '
        'font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="10" y="22" font-size="15" font-weight="bold">{escape(title)}</text>',
    ]
    for number, (key, (measure, form)) in enumerate(MEASURES.items()):
        left, top = number % COLUMNS * width + 10, number // COLUMNS * height + 50
        parts.append(f'<text x="{left}" y="{top}" font-weight="bold">{escape(measure)}</text>')
        largest = max(figures[key] for figures in results.values()) or 1
        for position, (name, figures) in enumerate(results.items()):
            y = top + 8 + position * BAR
            length = max(figures[key] / largest * (width - LABEL - 90), 1)
            parts += [
                f'<text x="{left}" y="{y + 12}">{escape(name)}</text>',
                f'<rect x="{left + LABEL}" y="{y}" width="{length:.1f}" height="{BAR - 4}" '
                f'fill="{COLORS[position % len(COLORS)]}"/>',
                f'<text x="{left + LABEL + length + 5:.1f}" y="{y + 12}">'
                f"{escape(form.format(figures[key]))}</text>",
            ]
    return "\n".join([*parts, "</svg>", ""])

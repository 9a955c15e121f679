"""The ``kvorum evaluate`` command, which repeats the experiments of the Dynamo paper."""

import platform
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

from kvorum import __version__
from kvorum.base.file_errors import using
from kvorum.base.operating_system import usable_cores
from kvorum.cli.framework.common_options import note_substitute_engine
from kvorum.cli.framework.output import BOLD, Styled, out
from kvorum.errors import CommandFailed

if TYPE_CHECKING:
    from kvorum.evaluate.report import Section


def evaluate(
    output: Annotated[
        Path, "--output FILE", "The HTML report to write, with all tables and charts."
    ] = Path("evaluation.html"),
    only: Annotated[
        list[Literal["6.1", "6.2", "6.3", "6.4", "autoscaling", "growth"]] | None,
        "--only",
        "Run only the experiments of this section of the report. Can be repeated.",
    ] = None,
    seed: Annotated[
        int, "--seed N", "The random seed of the simulated experiments.", {"min": 0}
    ] = 1,
    effort: Annotated[
        float,
        "--effort TIMES",
        "Multiply the length of the experiments by this factor.",
        {"min": 0.01},
    ] = 1.0,
    nodes: Annotated[
        int,
        "--nodes N",
        "The largest number of nodes per region in the 'growth' experiment.",
        {"min": 3, "max": 2000},
    ] = 100,
    regions: Annotated[
        int,
        "--regions N",
        "The number of regions in the 'growth' experiment.",
        {"min": 1, "max": 3},
    ] = 1,
) -> None:
    """Repeat the experiments of the Dynamo paper, and write a report that compares the results.

    This takes about three minutes. Sections 6.1 and 6.4 start real nodes and measure this machine.
    The other sections are simulated, and give the same results on every machine. The 'growth'
    section measures clusters of 3 to 100 nodes, or larger ones with --nodes 1000. If you interrupt
    that section with Ctrl-C, the report includes the cluster sizes that have finished.
    """
    # Imported here so that --help is fast.
    from kvorum.evaluate.experiments import GROWTH, NAMES, run_experiments
    from kvorum.evaluate.report import draw_page
    from kvorum.evaluate.scalability import cost_warning

    with using(output, CommandFailed):
        output.touch()
    if (only is None or GROWTH in only) and (warning := cost_warning(nodes * regions)):
        out.note(warning)
    note_substitute_engine()
    sections = []
    names = only or NAMES
    for section in run_experiments(names, seed, effort, nodes, regions, out.note, out.progress):
        sections.append(section)
        title = f"{section.number} {section.title}".lstrip()
        out.line(Styled(f"{title} ({section.origin})", BOLD))
        out.table(section.columns, section.rows)
        out.line()
    sections.sort(key=lambda section: section.number or "beyond")
    output.write_text(draw_page(sections, _about(seed)), encoding="utf-8")
    out.json({"page": str(output), "sections": [_document(finished) for finished in sections]})
    out.note(f"the report with all charts is in {output}")


def _document(section: "Section") -> dict[str, object]:
    """Return a section as a JSON document, without its chart."""
    return {
        "section": section.number,
        "title": section.title,
        "origin": section.origin,
        "columns": section.columns,
        "rows": section.rows,
    }


def _about(seed: int) -> str:
    return (
        f"kvorum {__version__} with {platform.python_implementation()} "
        f"{platform.python_version()} on {usable_cores()} cores ({platform.machine()}), seed "
        f"{seed}. Simulated results are the same on every machine; measured results describe "
        "this machine."
    )

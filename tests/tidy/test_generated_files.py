"""Generated files are marked, so that code review tools collapse them."""

from pathlib import Path

from scripts import reference, unasync

ROOT = Path(__file__).resolve().parents[2]


def test_gitattributes_marks_exactly_the_generated_files() -> None:
    lines = (ROOT / ".gitattributes").read_text().splitlines()
    marked = {ROOT / line.split()[0] for line in lines if line.endswith(" linguist-generated")}
    modules = {unasync.FOLDER / name for name in unasync.MADE}
    assert marked == modules | {reference.FOLDER / name for name in reference.pages()}

"""The tour of the source names code that exists, and shows what nodes really do.

Code is named in one form, `wire/batch_client.py:Link.take_frames`, below src/kvorum. Later on a page or the
next ones `Link.take_frames` is enough.
"""

import ast
import re
from functools import cache
from itertools import pairwise
from pathlib import Path

import pytest

from kvorum.protocol.feature import Feature

ROOT = Path(__file__).resolve().parent.parent.parent
TOUR = ROOT / "docs" / "internals" / "tour"
FIRST = (TOUR / "README.md").read_text(encoding="utf-8")
ORDER = re.findall(r"^\| \[\d+\. .*?\]\((\w+\.md)\)", FIRST, re.M)  # as the first page has it
PAGES = ["README.md", *ORDER]

CODE = re.compile(r"`([^`\n]+)`")
FULL = re.compile(r"([\w/]+\.py):([\w.]+)")
SHORT = re.compile(r"[A-Z]\w*\.\w+")
TRACE = re.compile(r"^```text\n(.*?)^```$", re.M | re.S)


def text_of(page: str) -> str:
    return (TOUR / page).read_text(encoding="utf-8")


def named_on(page: str) -> list[tuple[str, str]]:
    """Return the files and names of all code that a page names in full."""
    found = [FULL.fullmatch(code) for code in CODE.findall(text_of(page))]
    return [(match[1], match[2]) for match in found if match]


@cache
def defined_in(file: str) -> frozenset[str]:
    """Return the functions, classes, methods and constants that a file defines."""
    path = ROOT / "src" / "kvorum" / file
    return frozenset(_names(ast.parse(path.read_text()).body)) if path.exists() else frozenset()


def _names(body: list[ast.stmt], within: str = "") -> list[str]:
    names = []
    for each in body:
        if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names.append(within + each.name)
        elif isinstance(each, ast.AnnAssign) and isinstance(each.target, ast.Name):
            names.append(within + each.target.id)
        if isinstance(each, ast.ClassDef):
            names += _names(each.body, f"{within}{each.name}.")
    return names


@pytest.mark.parametrize("page", PAGES)
def test_a_page_names_code_that_is_there(page: str) -> None:
    named = named_on(page)
    assert named, "it names no code"
    assert [f"{file}:{name}" for file, name in named if name not in defined_in(file)] == []


@pytest.mark.parametrize("page", PAGES)
def test_code_is_named_in_full_once_before_it_is_in_short(page: str) -> None:
    codes = CODE.findall(text_of(page))
    assert [code for code in codes if ".py" in code and not FULL.fullmatch(code)] == []
    before = PAGES[: PAGES.index(page) + 1]
    known = {name for each in before for _, name in named_on(each)}
    assert [code for code in codes if SHORT.fullmatch(code) and code not in known] == []


def test_each_page_leads_to_the_next_one_and_back() -> None:
    assert {page.name for page in TOUR.glob("*.md")} == set(PAGES)
    for page, following in pairwise(PAGES):
        assert f"[Next: {title_of(following)}]({following})" in text_of(page)
        back = "the tour" if page == "README.md" else title_of(page)
        assert f"[Back: {back}]({page})" in text_of(following)


def title_of(page: str) -> str:
    """Return the title of a page as it stands within a sentence."""
    title = text_of(page).partition("\n")[0].partition(". ")[2]
    return title[0].lower() + title[1:]


def test_the_traces_are_those_of_golden_scripts() -> None:
    scripts = [path.read_text() for path in (ROOT / "tests" / "scripts").rglob("*.script")]
    traces = [trace for page in PAGES for trace in TRACE.findall(text_of(page))]
    assert len(traces) >= 3
    assert [trace for trace in traces if not any(trace in script for script in scripts)] == []


def test_the_last_page_has_all_that_a_part_answers() -> None:
    listed = re.findall(r"^\| `(\w+)` \|", text_of(PAGES[-1]), re.M)
    assert listed == [name for name in vars(Feature) if not name.startswith("_")]


def test_the_architecture_has_every_part() -> None:
    page = (TOUR.parent / "architecture.md").read_text(encoding="utf-8")
    parts = {path.parent.name for path in (ROOT / "src/kvorum/parts").glob("*/__init__.py")}
    assert set(re.findall(r"^\| `(\w+)/` \|", page, re.M)) == parts


def test_code_that_is_gone_is_noticed() -> None:
    assert "Link.take_frames" in defined_in("wire/batch_client.py")
    assert "Link.gone" not in defined_in("wire/batch_client.py")
    assert not defined_in("wire/gone.py")

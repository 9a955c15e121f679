"""Tests that the HTTP reference documents every error code, route, parameter and header."""

import re
from pathlib import Path

import pytest

from kvorum.api.rest.query_options import DELETE_OPTIONS, PUT_OPTIONS, READ_OPTIONS
from kvorum.api.rest.response_schemas import KINDS
from kvorum.api.rest.routes import openapi
from kvorum.base.config import NodeConfig

ROOT = Path(__file__).parents[4]
TEXT = "".join(path.read_text() for path in (ROOT / "docs" / "reference").glob("http*.md"))
SOURCES = "".join(path.read_text() for path in (ROOT / "src/kvorum/api/rest").glob("*.py"))


def test_reference_lists_every_error_code_with_its_status() -> None:
    documented = {
        code: int(status)
        for status, codes in re.findall(r"^\| (\d{3}) \| (`.*`) \|$", TEXT, re.M)
        for code in re.findall(r"\w+", codes)
    }
    assert documented == {code: kind.status for code, kind in KINDS.items()}


def test_source_raises_only_registered_error_codes() -> None:
    raised = set(re.findall(r'(?:HttpProblem|[a-z]_problem|problem_document)\(\s*"(\w+)"', SOURCES))
    assert len(raised) > 10
    assert raised <= set(KINDS)


@pytest.mark.parametrize("name", sorted({*READ_OPTIONS, *PUT_OPTIONS, *DELETE_OPTIONS}))
def test_reference_documents_every_query_parameter(name: str) -> None:
    assert re.search(rf"^- `{name}`.*: \S", TEXT, re.M)


def test_reference_documents_every_kvorum_header() -> None:
    used = set(re.findall(r"x-kvorum-[a-z]+(?:-[a-z]+)*", SOURCES.lower()))
    documented = set(re.findall(r"`(x-kvorum-[a-z-]+)`", TEXT.lower()))
    assert used == documented


def test_reference_documents_every_openapi_path() -> None:
    for path, operations in openapi(NodeConfig())["paths"].items():
        documented_path = path.replace("/{sort_key}", "[/{sort_key}]")
        if path.endswith("{key}"):
            documented_path += "[/{sort_key}]"
        assert f"{documented_path}`" in TEXT, path
        for method in operations:
            assert method == "parameters" or f"`{method.upper()}" in TEXT


def test_error_actions_end_with_period_and_titles_do_not() -> None:
    for kind in KINDS.values():
        assert kind.action.endswith(".")
        assert not kind.title.endswith(".")

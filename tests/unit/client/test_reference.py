"""The Python reference page documents every public method and each of its arguments."""

import inspect
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kvorum
from scripts import unasync

ROOT = Path(__file__).resolve().parent.parent.parent.parent
PAGE = (ROOT / "docs" / "reference" / "python-calls.md").read_text(encoding="utf-8")


def arguments(call: Callable[..., Any]) -> list[str]:
    """Return the names of a method's parameters, except ``self`` and the variadic ones."""
    parameters = inspect.signature(call).parameters.values()
    return [
        parameter.name
        for parameter in parameters
        if parameter.name != "self"
        and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    ]


def calls() -> Iterator[tuple[str, Callable[..., Any]]]:
    yield "connect", kvorum.connect
    yield "aconnect", kvorum.aconnect
    for owner, kind in (("client", kvorum.Client), ("table", kvorum.Table)):
        for name, call in inspect.getmembers(kind, inspect.isfunction):
            if not name.startswith("_"):
                yield f"{owner}.{name}", call


@pytest.mark.parametrize(("name", "call"), [pytest.param(*one, id=one[0]) for one in calls()])
def test_reference_documents_each_method_with_its_arguments(
    name: str, call: Callable[..., Any]
) -> None:
    entry = re.search(rf"^- `{name}\((.*?)\)`: \S", PAGE, re.MULTILINE)
    assert entry, f"docs/reference/python-calls.md does not say what {name} does"
    assert [parameter for parameter in arguments(call) if parameter not in entry[1]] == []


@pytest.mark.long
@pytest.mark.parametrize("name", unasync.MADE)
def test_generated_blocking_client_matches_the_asyncio_client(name: str) -> None:
    generated = (unasync.FOLDER / name).read_text()
    assert generated == unasync.blocking(name), "make it anew: python -m scripts.unasync"

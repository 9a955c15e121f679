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
PAGE = (ROOT / "docs" / "reference" / "python.md").read_text(encoding="utf-8")


def arguments(call: Callable[..., Any]) -> list[str]:
    """Return the names of a method's parameters, except ``self`` and the variadic ones."""
    given = inspect.signature(call).parameters.values()
    return [
        each.name
        for each in given
        if each.name != "self" and each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
    ]


def calls() -> Iterator[tuple[str, Callable[..., Any]]]:
    for owner, kind in (("client", kvorum.Client), ("table", kvorum.Table)):
        for name, call in inspect.getmembers(kind, inspect.isfunction):
            if not name.startswith("_"):
                yield f"{owner}.{name}", call


def options() -> str:
    """Return the shared options, which the page documents once instead of for each method."""
    return "".join(re.findall(r"^\| (`\w+=[^|]*)\|", PAGE, re.MULTILINE))


@pytest.mark.parametrize(("name", "call"), [pytest.param(*one, id=one[0]) for one in calls()])
def test_the_page_has_the_call_with_its_arguments(name: str, call: Callable[..., Any]) -> None:
    found = [line for line in PAGE.splitlines() if f"`{name}(" in line]
    assert found, f"docs/reference/python.md does not say what {name} does"
    assert [each for each in arguments(call) if each not in found[0] + options()] == []


@pytest.mark.parametrize("name", unasync.MADE)
def test_the_blocking_client_says_what_the_asyncio_client_says(name: str) -> None:
    made = (unasync.FOLDER / name).read_text()
    assert made == unasync.blocking(name), "make it anew: python -m scripts.unasync"


@pytest.mark.parametrize("connect", [kvorum.connect, kvorum.aconnect])
def test_the_page_has_the_arguments_of_connect(connect: Callable[..., Any]) -> None:
    given = [each for each in inspect.signature(connect).parameters if each != "addresses"]
    assert [each for each in given if f"`{each}=" not in PAGE] == []

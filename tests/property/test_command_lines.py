"""The command-line parser passes on the typed values, in any order and spelling of options."""

from typing import Annotated, Any, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.cli.framework.parser import parse
from kvorum.model.quorum import DurabilityName

DASHES = ["", "-", "-5", "-.5", "--", "--many", "-m", "\udcff"]
TEXTS = st.one_of(st.text(), st.sampled_from(DASHES))
VALUES = {
    "many": TEXTS,
    "count": st.integers(-5, 5),
    "share": st.floats(allow_nan=False, allow_infinity=False),
    "durability": st.sampled_from(get_args(DurabilityName)),
    "sloppy": st.booleans(),
}


def sample(
    key: Annotated[str, "KEY", ""],
    value: Annotated[str | None, "VALUE", ""] = None,
    many: Annotated[list[str] | None, "--many, -m TEXT", ""] = None,
    count: Annotated[int, "--count N", "", {"min": -5, "max": 5}] = 0,
    share: Annotated[float | None, "--share NUMBER", ""] = None,
    durability: Annotated[DurabilityName | None, "--durability", ""] = None,
    sloppy: Annotated[bool | None, "--sloppy/--strict", ""] = None,
) -> None:
    """A command with one parameter of each kind."""


@st.composite
def command_lines(draw: st.DrawFn) -> tuple[list[str], dict[str, Any]]:
    """Generate a command line, and the arguments that the parser should produce from it."""
    words: list[list[str]] = []
    expected: dict[str, Any] = dict.fromkeys(["value", "many", "share", "durability", "sloppy"])
    expected |= {"count": 0, "json": False}
    data = draw(st.lists(TEXTS, min_size=1, max_size=2))
    expected |= dict(zip(["key", "value"], data, strict=False))
    for name in draw(st.lists(st.sampled_from(sorted(VALUES)))):
        value = draw(VALUES[name])
        expected[name] = [*(expected[name] or []), value] if name == "many" else value
        if name == "sloppy":
            words.append(["--sloppy" if value else "--strict"])
        else:
            spellings = [[f"--{name}", str(value)], [f"--{name}={value}"]]
            spellings += [["-m", str(value)]] if name == "many" else []
            words.append(draw(st.sampled_from(spellings)))
    if any(text[:1] == "-" for text in data):
        words.append(["--", *data])
    else:
        indexes = sorted(draw(st.integers(0, len(words))) for _ in data)
        for index, text in reversed([*zip(indexes, data, strict=True)]):
            words.insert(index, [text])
    return [word for group in words for word in group], expected


@pytest.mark.long
@given(command_lines())
def test_parser_returns_the_typed_values_in_any_order_and_spelling(
    line: tuple[list[str], dict[str, Any]],
) -> None:
    words, expected = line
    assert parse(sample, words) == expected

"""The generated reference pages are up to date and complete."""

import re

import msgspec
import pytest

from kvorum.base.config import MEANINGS, NodeConfig
from kvorum.cli.framework.parser import parameters_of
from kvorum.cli.framework.registry import NAMES, Command
from scripts.reference import EXAMPLES, FOLDER, cli_page, pages


def section_of(command: str) -> str:
    """Return the section of the command reference about one command."""
    return re.split(rf"^## {command}\b", cli_page(), flags=re.M)[1].partition("\n## ")[0]


@pytest.mark.parametrize("name", sorted(pages()))
def test_generated_page_is_up_to_date(name: str) -> None:
    text = (FOLDER / name).read_text(encoding="utf-8")
    assert text == pages()[name], "run python -m scripts.reference, and look at the difference"


def test_every_setting_has_description() -> None:
    assert set(MEANINGS) == {field.name for field in msgspec.structs.fields(NodeConfig)}


@pytest.mark.parametrize(
    ("command", "options"),
    [
        ("kvorum up", "`--nodes N`, `--scale N`"),
        ("kvorum get", "`--wait SECONDS`"),
        ("kvorum put", "`--durability none|one|quorum|all`, `--sloppy/--strict`"),
        ("kvorum serve", "`--log-json/--json`"),
    ],
)
def test_reference_shows_options_with_placeholders(command: str, options: str) -> None:
    assert options in section_of(command)


def test_every_argument_and_option_has_help_text() -> None:
    for name, command in NAMES.items():
        if isinstance(command, Command):
            for parameter in parameters_of(command.load()):
                assert parameter.hidden or parameter.help, f"kvorum {name}: {parameter.name}"


@pytest.mark.parametrize("command", EXAMPLES)
def test_examples_use_only_documented_options(command: str) -> None:
    of_many = cli_page().partition("\n## ")[0]
    options = of_many.replace("/", "` `") + section_of(command).partition("```\n")[2]
    for line in EXAMPLES[command].splitlines():
        assert line.startswith(command)
        for option in re.findall(r" (--[a-z-]+)", line):
            assert f"`{option}" in options

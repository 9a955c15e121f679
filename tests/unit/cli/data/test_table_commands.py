"""What ``kvorum table set`` says about the options that only ``kvorum table create`` has."""

import json

import pytest

from kvorum.cli.data import tables
from kvorum.cli.framework.parser import parameters_of
from tests.support.command_line import kvorum as typed
from tests.support.mentions import assert_mentions

CREATE, SET = (
    {name for parameter in parameters_of(command) for name in parameter.options}
    for command in (tables.create, tables.set_table)
)


@pytest.mark.parametrize("option", sorted(CREATE - SET))
@pytest.mark.parametrize("form", ["{}", "{} lww", "{}=lww"])
def test_permanent_option_is_refused_with_the_alternative(option: str, form: str) -> None:
    code, _, stderr = typed("table", "set", "carts", "--json", *form.format(option).split())
    error = json.loads(stderr)
    assert (code, error["kind"]) == (2, "NoSuchOption")
    assert_mentions(error["message"], option, "permanent", "table create", "export", "import")
    assert "'--'" not in error["message"]


@pytest.mark.parametrize("line", ["table set carts --colour red", "get alice --resolution lww"])
def test_other_unknown_options_are_not_called_permanent(line: str) -> None:
    code, _, stderr = typed(*line.split())
    assert code == 2
    assert_mentions(stderr, "no option")
    assert "permanent" not in stderr

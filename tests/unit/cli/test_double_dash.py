"""Negative numbers and arguments after ``--`` work like any others."""

import json

import pytest

from kvorum.cli.data.key_commands import put
from kvorum.cli.framework.parser import Verbatim, parse
from tests.support.command_line import connect_commands_to, kvorum


def test_names_after_a_double_dash_reach_the_cluster_and_the_json_output(
    kvorum_cluster, monkeypatch
):
    connect_commands_to(kvorum_cluster, monkeypatch)
    assert kvorum("table", "create", "--resolution", "set", "--", "-tags").code == 0
    assert kvorum("add", "--json", "--table=-tags", "--", "-key", "-vip").code == 0
    found = json.loads(kvorum("get", "--json", "--table=-tags", "--", "-key").out)
    assert found["elements"] == ["-vip"]
    assert kvorum("table", "drop", "--yes", "--", "-tags").code == 0


@pytest.mark.parametrize(
    ("line", "key", "value", "table"),
    [
        ("-1 -.5", "-1", "-.5", "default"),
        ("-t -1 k -2e3", "k", "-2e3", "-1"),
        ("k -t=carts v", "k", "v", "carts"),
        ("k -tcarts table", "k", "table", "carts"),
        ("--table=a=b -- --table -t=x", "--table", "-t=x", "a=b"),
        ("-t -table k -- --", "k", "--", "-table"),
    ],
)
def test_words_that_look_like_options_arrive_as_typed(line, key, value, table):
    values = parse(put, line.split())
    assert (values["record"].key, values["value"], values["record"].table) == (key, value, table)
    assert type(values["record"].key) is str


@pytest.mark.parametrize(("line", "is_data"), [("k -- -", True), ("--sort-key -- k -", False)])
def test_single_dash_is_data_only_after_the_end_of_the_options(line, is_data):
    assert isinstance(parse(put, line.split())["value"], Verbatim) == is_data


@pytest.mark.parametrize("value", ["-html", "-http://example.com"])
def test_value_that_begins_like_the_help_option_is_an_error_and_not_a_success(value):
    result = kvorum("put", "key", value)
    assert (result.code, result.out) == (2, "")
    assert "'--'" in result.err

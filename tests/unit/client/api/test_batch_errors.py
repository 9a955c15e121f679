"""A ``_many`` call raises a ``Refused`` only if it has written nothing."""

import asyncio
import pickle

import pytest

import kvorum
from kvorum.cli.framework.error_handling import report
from kvorum.errors import TRANSIENT_ERRORS, error_of_batch
from kvorum.testing import Cluster

LONG_KEY = "k" * 2049
CALLS = {
    "set_many": lambda table, keys: table.set_many((key, b"new") for key in keys),
    "put_many": lambda table, keys: table.put_many((key, b"new") for key in keys),
    "delete_many": lambda table, keys: table.delete_many(keys),
}
each_call = pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def table(cluster):
    return cluster.client().table("default")


def types_of(error):
    return [type(result) for result in error.results]


@each_call
def test_call_with_one_refused_item_reports_each_result(table, call):
    table.set_many({"a": b"old", "b": b"old"})
    with pytest.raises(kvorum.BatchFailed, match=r"2 of 3 .* index 1") as raised:
        call(table, ["a", LONG_KEY, "b"])
    assert not isinstance(raised.value, (kvorum.Refused, *TRANSIENT_ERRORS))
    assert types_of(raised.value) == [kvorum.Stored, kvorum.TooLarge, kvorum.Stored]
    assert b"old" not in [found.value for found in table.get_many(["a", "b"])]


@each_call
def test_asyncio_call_with_one_refused_item_reports_each_result(cluster, call):
    async def run():
        async with kvorum.aconnect() as client:
            await call(client.table("default"), [LONG_KEY, "a"])

    with pytest.raises(kvorum.BatchFailed) as raised:
        asyncio.run(run())
    assert types_of(raised.value) == [kvorum.TooLarge, kvorum.Stored]


@each_call
def test_call_whose_items_are_all_refused_raises_the_first_refusal(table, call):
    with pytest.raises(kvorum.TooLarge):
        call(table, [LONG_KEY, ""])


def test_get_many_raises_its_first_refusal(table):
    with pytest.raises(kvorum.TooLarge):
        table.get_many(["a", LONG_KEY])


def test_refusal_does_not_hide_an_unknown_outcome(cluster):
    table = cluster.client("a", timeout_seconds=3).table("default")
    cluster.partition("a", "bc", at_once=True)
    with pytest.raises(kvorum.BatchInterrupted) as raised:
        table.put_many([(LONG_KEY, b"new"), ("a", b"new", None)])
    assert types_of(raised.value) == [kvorum.TooLarge, kvorum.OutcomeUnknown]
    assert raised.value.put_id == raised.value.results[1].put_id


def test_outage_of_some_items_is_a_transient_error():
    error = error_of_batch([object(), kvorum.QuorumNotMet("too few; nothing was written")])
    assert isinstance(error, TRANSIENT_ERRORS)
    assert not isinstance(error, kvorum.Refused)
    assert "nothing was written" not in str(error)


@pytest.mark.parametrize("return_exceptions", [False, True])
def test_refusal_in_the_iterator_of_items_does_not_hide_earlier_writes(table, return_exceptions):
    keys = [str(number) for number in range(20)]

    def items():
        yield from ((key, b"new") for key in keys)
        table.get(LONG_KEY)

    with pytest.raises(kvorum.BatchFailed) as raised:
        table.set_many(items(), return_exceptions=return_exceptions)
    *results, last = types_of(raised.value)
    assert last is kvorum.TooLarge
    assert results == [
        kvorum.Stored if found else kvorum.TooLarge for found in table.get_many(keys)
    ]


def test_refusal_in_the_iterator_before_any_write_is_raised_unchanged(table):
    with pytest.raises(kvorum.TooLarge):
        table.set_many((key, table.get(key).value or b"new") for key in ["a", LONG_KEY])
    assert not table.get("a")


def test_closing_the_client_does_not_hide_earlier_writes(cluster):
    async def run():
        async with kvorum.aconnect() as client:

            def items():
                for number in range(600):
                    if number == 300:
                        closing.append(asyncio.ensure_future(client.close()))
                    yield str(number), b"new"

            closing = []
            await client.table("default").set_many(items())

    with pytest.raises(kvorum.BatchFailed) as raised:
        asyncio.run(run())
    assert isinstance(raised.value.results[0], kvorum.Stored)
    assert isinstance(raised.value.results[-1], kvorum.KvorumError)


@pytest.mark.parametrize(
    ("failure", "label", "exit_code"),
    [(kvorum.TooLarge("large"), "failed", 1), (kvorum.OutcomeUnknown("late", b"id"), "unknown", 4)],
)
def test_error_survives_pickling_and_is_not_reported_as_refused(
    table, failure, label, exit_code, capsys
):
    error = error_of_batch([table.set("a", b"new"), failure])
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), types_of(copy)) == (type(error), str(error), types_of(error))
    assert copy.results[0] == error.results[0]
    assert getattr(copy, "put_id", None) == getattr(failure, "put_id", None)
    assert report(copy, as_json=False) == exit_code
    assert f"{label}: 1 of 2" in capsys.readouterr().err

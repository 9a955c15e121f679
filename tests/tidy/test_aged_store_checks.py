"""The aged-store drill excuses no wrong result, and repeats only a refused get."""

from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from kvorum import QuorumNotMet
from tests.support.aged_store.checked_requests import CheckedRequests
from tests.support.aged_store.contents import Contents, Size

CONTENTS = Contents(Size(tables=1, records=2, megabytes=1))
TABLE = CONTENTS.small_tables[0]
OLD, NEW = TABLE.value(0, 0), TABLE.value(0, 1)


def found(*values):
    return SimpleNamespace(values=values, replicas=(1,), may_miss_acknowledged=False)


def requests_with(*gets, hints=(0,)):
    """Return the checker and a mock of its cluster, in which a fallback node takes each write."""
    cluster = Mock()
    cluster.get.side_effect = gets
    cluster.count_hints.side_effect = hints
    cluster.set.return_value.fallbacks_acked = cluster.delete.return_value.fallbacks_acked = 1
    client = SimpleNamespace(table=lambda name: cluster)
    CONTENTS.versions.clear()
    requests = CheckedRequests(
        client, CONTENTS, lambda method, *arguments: method(*arguments), cluster.count_hints
    )
    return requests, cluster


@pytest.mark.parametrize("values", [(), (NEW,), (OLD, NEW)], ids=["none", "other", "two"])
def test_wrong_result_from_the_owner_fails_without_a_second_get(values):
    requests, _ = requests_with(found(*values), found(OLD))
    with pytest.raises(AssertionError, match="wrong result"):
        requests.get(TABLE, 0)


def test_refused_get_is_repeated_until_the_owner_responds():
    requests, cluster = requests_with(QuorumNotMet("slow"), found(OLD))
    requests.get(TABLE, 0)
    assert cluster.get.mock_calls == [call("0"), call("0")]


def test_wrong_result_from_the_owner_fails_after_a_refusal():
    requests, _ = requests_with(QuorumNotMet("slow"), found(), found(OLD))
    with pytest.raises(AssertionError, match="wrong result"):
        requests.get(TABLE, 0)


def test_hinted_write_is_checked_on_the_owner_after_its_delivery():
    requests, cluster = requests_with(found(NEW), hints=(1, 0))
    requests.write(TABLE, 0, 1)
    assert cluster.mock_calls[1:] == [*[call.count_hints()] * 2, call.get("0")]


@pytest.mark.parametrize("version", [1, None], ids=["set", "delete"])
def test_hinted_write_that_does_not_reach_the_owner_fails(version):
    requests, _ = requests_with(found(OLD))
    with pytest.raises(AssertionError, match="wrong result"):
        requests.write(TABLE, 0, version)

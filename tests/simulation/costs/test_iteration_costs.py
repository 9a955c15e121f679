"""A small first page makes it cheap to stop early, and adds little to a complete iteration."""

from itertools import islice

import pytest

from kvorum.testing import Cluster
from tests.support.function_calls import calls_of

pytestmark = [pytest.mark.long, pytest.mark.pure]

RECORDS = 1800
VALUE = bytes(200)
VERIFICATION_US = 20_000_000  # The nodes verify the records of a first read in the background.
ITERATIONS = {
    "range": lambda client, **options: client.table("ranges").range("key", reverse=True, **options),
    "atomic range": lambda client, **options: client.table("atomic").range("key", **options),
    "keys": lambda client, **options: client.table("default").keys(**options),
    "records": lambda client, **options: client.table("default").records(**options),
}


# With four nodes, pages of records are gathered from several owners.
@pytest.fixture(scope="module", params=[3, 4], ids="{} nodes".format)
def client(request):
    with Cluster(request.param) as cluster:
        client = cluster.client()
        client.table("default").put_many({str(number): VALUE for number in range(RECORDS)})
        for name, resolution in {"ranges": "lww", "atomic": "atomic"}.items():
            client.create_table(name, resolution=resolution)
            client.table(name).put_many({("key", f"{n:04}"): VALUE for n in range(RECORDS)})
        cluster.sleep(2)
        yield client


@pytest.mark.parametrize("name", ITERATIONS)
def test_cost_of_an_iteration_follows_the_records_that_are_consumed(client, name):
    def run(count, size=16):
        """Return the keys, and the lower of two costs, because background work can coincide."""
        rows = []

        def iterate():
            rows[:] = islice(ITERATIONS[name](client, first_page_size=size), count)

        cost = min(calls_of(iterate) for _ in range(2))
        return [row if name == "keys" else (row.key, row.sort_key) for row in rows], cost

    list(ITERATIONS[name](client))
    client.runtime.sleep(VERIFICATION_US)
    (first_keys, first_ten), (keys, whole) = run(10), run(None)
    expected_keys, with_full_pages = run(None, None)
    assert (first_keys, keys) == (expected_keys[:10], expected_keys)
    assert len(set(keys)) == RECORDS
    assert first_ten < whole / (20 if "range" in name else 6)
    assert whole <= 1.1 * with_full_pages

"""Vector search on real nodes: with a failed node, and without NumPy."""

import os
import signal
from contextlib import closing
from functools import partial
from unittest.mock import patch

import boto3
import pytest

from tests.compatibility.features import ANY_LOGIN
from tests.support.fakes.dynamodb import refused, table
from tests.support.fakes.vectors import NAME, found, item, search_request, vector_index
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import ON_DISK, running_cluster

pytestmark = pytest.mark.long

CREATION = table(NAME, "id", VectorIndexes=[vector_index()])


def api_of(cluster, name):
    endpoint = f"http://{cluster.processes[name].dynamodb}"
    return closing(boto3.client("dynamodb", endpoint_url=endpoint, **ANY_LOGIN))


def with_path(folder, *names):
    """Return a ``prepare`` function that makes some nodes import from a folder first."""

    def start_with_path(start, *arguments):
        paths = filter(None, [str(folder), os.environ.get("PYTHONPATH")])
        with patch.dict(os.environ, PYTHONPATH=os.pathsep.join(paths)):
            start(*arguments)

    def prepare(cluster):
        for name in names:
            cluster.processes[name].start = partial(start_with_path, cluster.processes[name].start)

    return prepare


def test_one_failed_node_does_not_change_the_result():
    def nearest(api):
        return found(api.search_vectors(**search_request((0, 0), 12)))

    with running_cluster(3, ON_DISK, partitions=8, dynamodb=True) as cluster:
        with api_of(cluster, "a") as a, api_of(cluster, "c") as c:
            a.create_table(**CREATION)
            # Many scores are equal, so the order of equal scores must not change either.
            puts = [{"PutRequest": {"Item": item(str(n), (1 + n % 3, 0))}} for n in range(25)]
            assert not a.batch_write_item(RequestItems={NAME: puts})["UnprocessedItems"]
            expected = nearest(a)
            assert [score for _, score in expected] == [1] * 9 + [2] * 3
            assert nearest(c) == expected
            cluster.kill("c")
            assert nearest(a) == expected
            a.put_item(TableName=NAME, Item=item("new", (0, 0)))
            expected = [("new", 0), *expected[:-1]]
        cluster.start_again("c")
        with api_of(cluster, "c") as c:
            assert nearest(c) == expected
            os.kill(cluster.processes["a"].pid, signal.SIGSTOP)
            try:
                assert nearest(c) == expected
            finally:
                os.kill(cluster.processes["a"].pid, signal.SIGCONT)


def test_cluster_without_numpy_says_what_to_install(tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.modules['numpy'] = None\n")
    prepare = with_path(tmp_path, "b")
    with running_cluster(2, n=1, partitions=64, dynamodb=True, prepare=prepare) as cluster:
        with api_of(cluster, "b") as b:
            assert_mentions(refused(b.create_table, **CREATION), "kvorum[vector]")
        with api_of(cluster, "a") as a:
            a.create_table(**table(NAME, "id", "key", VectorIndexes=[vector_index(key="key")]))

            def search_all_keys():
                for number in range(100):
                    a.search_vectors(**search_request((0, 0), 1, "#k = :k", k=str(number), **names))

            names = {"ExpressionAttributeNames": {"#k": "key"}}
            assert_mentions(refused(search_all_keys), "Node b", "kvorum[vector]")

"""The fixtures for pytest, and the simulated cluster behind them."""

import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.sweep.dynamodb_client import table_request
from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Job, Pair, Work
from benchmarks.sweep.processes import run
from benchmarks.sweep.sample_data import SIZES, drain, keys_of, text_of
from kvorum.testing import Cluster


def fixture_pairs(lab: Lab) -> Iterator[Pair]:
    def suite(name: str, fixture: str, body: str, tests: int, *options: str) -> Job:
        folder = Path(tempfile.mkdtemp(dir=lab.folder))
        (folder / "test_it.py").write_text(
            f"import pytest\n\n@pytest.mark.parametrize('number', range({tests}))\n"
            f"def test_it(number, {fixture}):\n    {body}\n"
        )
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *options]
        return Job(name, lambda _: run(*command, cwd=folder), tests, "test", once=tests > 1)

    bare = suite("pytest without the plugin", "", "pass", 1, "-p", "no:kvorum")
    yield Pair(suite("one test that uses no fixture", "", "pass", 1), bare)
    one_set = "kvorum_cluster.client().table('default').set('key', b'value')"
    yield Pair(suite("kvorum_cluster, one test", "kvorum_cluster", one_set, 1), bare)
    empty = suite("20 empty tests", "", "pass", 20)
    yield Pair(suite("kvorum_cluster, 20 tests", "kvorum_cluster", one_set, 20), empty)
    yield Pair(suite("kvorum_processes, 2 tests", "kvorum_processes", "pass", 2), bare)
    sdk = "boto3.client('dynamodb', endpoint_url=kvorum_dynamodb.endpoint_url)"
    create = f"import boto3; {sdk}.create_table(**{table_request('items')})"
    plain = suite("kvorum_dynamodb, 20 tests", "kvorum_dynamodb", create, 20)
    yield Pair(plain, empty)
    yield Pair(
        suite("--kvorum-check, 20 tests", "kvorum_dynamodb", create, 20, "--kvorum-check"), plain
    )


def simulation_pairs(lab: Lab) -> Iterator[Pair]:
    def calls(client: Any) -> list[Job]:
        table, items = client.table("default"), dict.fromkeys(keys_of(1000), text_of(100))
        return [
            Job("set", lambda _: table.set("key", text_of(100))),
            Job("get", lambda _: table.get("key"), setup=partial(table.set, "key", text_of(100))),
            Job("set 10 MB", lambda _: table.set("large", text_of(SIZES["10 MB"]))),
            Job("set_many 1000", lambda _: table.set_many(items), 1000, "record"),
            Job("keys", lambda _: drain(table.keys())),
        ]

    with ExitStack() as stack:
        real = Lab(lab.plan, lab.meter, lab.folder, stack)
        real.start_cluster()
        references = calls(real.client)
        for job in references:
            lab.meter.cost(job)
            job.name = "the same on real nodes"
    with Cluster() as cluster:
        jobs = calls(cluster.client())
        for job, reference in zip(jobs, references, strict=True):
            job.name = f"simulated {job.name}"
            yield Pair(job, reference)
    with Cluster() as cluster:
        faults: dict[str, Work] = {
            "sleep(60)": lambda _: cluster.sleep(60),
            "later(3600)": lambda _: cluster.later(3600),
            "kill and start": lambda _: (cluster.kill("b"), cluster.start("b")),
            "partition and heal": lambda _: (cluster.partition("a", "bc"), cluster.heal()),
        }
        for name, work in faults.items():
            yield Pair(Job(f"simulated {name}", work), references[0])


def pairs(lab: Lab) -> Iterator[Pair]:
    yield from fixture_pairs(lab)
    yield from simulation_pairs(lab)

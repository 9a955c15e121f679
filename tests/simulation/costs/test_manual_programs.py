"""The programs of ``docs/data.md`` stay cheap and raise no alert when many clients run them."""

import random
from collections.abc import Iterator
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

import kvorum
from kvorum.testing import Cluster
from tests.support.alerts import RULES, run_promtool
from tests.support.fakes.admin import idle_node, scraped_text
from tests.support.manual_programs import manual, prepared, programs
from tests.support.requirements import requires
from tests.support.simultaneous_calls import call_together

pytestmark = pytest.mark.long

JOBS = 160
BACKLOG = 100  # Jobs that remain in the queue, so that the workers never run out.
MINUTES = 20  # Longer than the ``for`` of any alert that a workload can cause.


@pytest.fixture
def cluster(monkeypatch) -> Iterator[Cluster]:
    with Cluster() as cluster:
        for name, module in {"time": cluster, "random": random.Random(1)}.items():
            monkeypatch.setitem(manual().claim.__globals__, name, module)
        yield cluster


def drain(cluster: Cluster, workers: int, jobs: int, backlog: int) -> SimpleNamespace:
    """Let workers finish this many jobs. Return the tasks, the claims and the virtual seconds."""
    name, owner = f"jobs-{workers}", cluster.client()
    owner.create_table(name, resolution="atomic")
    for number in range(jobs + backlog):
        manual().submit(owner.table(name, values=kvorum.JSON), number)
    result = SimpleNamespace(tasks=[], claims=0)

    def work(table):
        def put(*arguments, **options):
            result.claims += 1
            return table.put(*arguments, **options)

        counted = SimpleNamespace(range=table.range, put=put)
        while len(result.tasks) < jobs and (job := manual().claim(counted)):
            result.tasks.append(job.value["task"])
            table.delete("mail", sort_key=job.sort_key)

    tables = [cluster.client().table(name, values=kvorum.JSON) for _ in range(workers)]
    for table in tables:
        table.get("mail")  # Connect.
    began = cluster.now
    call_together([partial(work, table) for table in tables])
    result.seconds = (cluster.now - began) / 1e6
    assert len(set(result.tasks)) == len(result.tasks) >= jobs
    return result


def test_single_worker_gets_the_jobs_in_order_with_one_claim_each(cluster):
    result = drain(cluster, 1, 40, 0)
    assert (result.tasks, result.claims) == (list(range(40)), 40)


def filled_queue(cluster: Cluster, jobs: int) -> kvorum.Table:
    client = cluster.client()
    client.create_table("jobs", resolution="atomic")
    table = client.table("jobs", values=kvorum.JSON)
    for number in range(jobs):
        manual().submit(table, number)
    return table


def test_single_worker_takes_the_oldest_free_job_after_jobs_have_failed(cluster):
    jobs, failing = filled_queue(cluster, 40), {0, 3, 4, 11}

    def work(turns: int) -> Iterator[int]:
        for _ in range(turns):
            job = manual().claim(jobs)
            yield (task := job.value["task"])
            if task not in failing:
                jobs.delete("mail", sort_key=job.sort_key)

    assert list(work(10)) == list(range(10))
    cluster.later(30)
    assert list(work(10)) == list(range(10, 20))
    cluster.later(31)
    assert list(work(23)) == [0, 3, 4, *range(20, 40)]
    assert manual().claim(jobs) is None


def test_queue_gains_from_more_workers(cluster):
    four, sixteen = (drain(cluster, workers, JOBS, BACKLOG) for workers in (4, 16))
    assert sixteen.claims <= 2 * len(sixteen.tasks)
    assert len(sixteen.tasks) / sixteen.seconds >= 2 * len(four.tasks) / four.seconds


def test_claim_finds_a_job_behind_many_claimed_ones(cluster):
    jobs = filled_queue(cluster, 70)
    assert [manual().claim(jobs).value["task"] for _ in range(70)] == list(range(70))
    assert manual().claim(jobs) is None


def test_top_ten_fetches_one_small_page(cluster, monkeypatch):
    client, fetched = cluster.client(), []
    client.create_table("scores", resolution="lww")
    board, run = client.table("scores", values=kvorum.TEXT), client.runtime.run
    for score in range(40):
        manual().record(board, f"player {score}", score)

    def note(request):
        page = run(request)
        fetched.append(len(page.rows))
        return page

    monkeypatch.setattr(client.runtime, "run", note)
    assert list(manual().top(board, 10).values()) == list(range(39, 29, -1))
    assert fetched == [16]


def scrape(cluster: Cluster) -> dict[str, float]:
    """Return the value of each series of all nodes, as the nodes' admin ports would."""
    values = {}
    for process in cluster._world.running:
        node = process.node
        one = SimpleNamespace(
            node=node, ring=node.ring, me=node.me, env=node.env, config=node.config
        )
        one.store, one.engine = process.store, process.store.buffer.engine
        target = f'job="kvorum",instance="{process.machine.name}:7490"'
        for line in ["up 1", *scraped_text(idle_node(one)).splitlines()]:
            if not line.startswith("#"):
                series, _, value = line.rpartition(" ")
                metric, _, labels = series.removesuffix("}").partition("{")
                values[f"{metric}{{{target},{labels}}}"] = float(value)
    return values


def assert_no_alert(before: dict[str, float], after: dict[str, float], folder: Path) -> None:
    """Evaluate the supplied rules as if the work between two scrapes were repeated every minute."""
    inputs = []
    rules = RULES.read_text()
    for series, value in after.items():
        metric = series.partition("{")[0]
        if metric in rules and value == value:
            is_counter = metric.endswith(("_total", "_bucket"))
            step = value - before.get(series, 0) if is_counter else 0
            inputs.append({"series": series, "values": f"{value:f}+{step:f}x{MINUTES}"})
    firing = 'count by (alertname) (ALERTS{alertstate="firing"})'
    query = {"expr": firing, "eval_time": f"{MINUTES}m", "exp_samples": []}
    run_promtool(folder, {"interval": "1m", "input_series": inputs, "promql_expr_test": [query]})


@requires("promtool")
def test_no_program_raises_an_alert_under_concurrency(cluster, tmp_path):
    """Two clients each have three threads, which use the same few keys."""
    numbers = count()

    def repeat(program):
        for _ in range(4):
            program(next(numbers))

    with prepared(cluster.client(), 20):
        clients = [cluster.client(node) for node in "ab"]
        threads = [programs(client) for client in clients for _ in range(3)]
        before = scrape(cluster)
        for name in threads[0]:
            call_together([partial(repeat, thread[name]) for thread in threads])
        after = scrape(cluster)
    failures = {
        series: value - before.get(series, 0)
        for series, value in after.items()
        if 'outcome="refused"' in series or 'outcome="unknown"' in series
    }
    assert failures
    assert not any(failures.values()), "the alert would fire for an application with one program"
    assert_no_alert(before, after, tmp_path)

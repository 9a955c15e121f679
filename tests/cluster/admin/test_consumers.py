"""The backlogs of consumers in the metrics of real nodes, and on the cluster page."""

from msgspec import to_builtins
from prometheus_client.parser import text_string_to_metric_families

from kvorum.status.consumers import Consumer
from kvorum.triggers import run_trigger
from tests.support.fakes.admin_page import FakeCluster, serve_admin_page
from tests.support.processes.browser import open_browser
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.http import ask
from tests.support.requirements import requires
from tests.support.waiting import wait_until

DASH = "\N{EN DASH}"


def scrape(
    cluster: RunningCluster, table: str = "followed", name: str = "search"
) -> dict[str, list[float]]:
    """Return the values of all nodes for one consumer, by metric."""
    values: dict[str, list[float]] = {}
    for node in cluster.processes.values():
        for family in text_string_to_metric_families(ask(node.admin, "/metrics").body.decode()):
            for sample in family.samples:
                if sample.labels == {"table": table, "consumer": name}:
                    metric = sample.name.removeprefix("kvorum_consumer_")
                    values.setdefault(metric, []).append(sample.value)
    return values


def has_exact_backlog(cluster: RunningCluster, keys: int) -> bool:
    values = scrape(cluster)
    return values["backlog_exact"] == [1, 1, 1] and sum(values["backlog_keys"]) == keys


def test_backlog_metrics_of_all_nodes_add_up_to_the_backlog(cluster: RunningCluster) -> None:
    with cluster.connect() as client:
        client.create_table("followed")
        table = client.table("followed")
        table.set_many({str(number): b"value" for number in range(100)}, w=3)
        table.follow("search").close()
        # Nothing has been counted before the first scrape, and that must not look like zero.
        assert scrape(cluster) == {"backlog_exact": [0] * 3, "idle_seconds": [float("inf")] * 3}
        wait_until(lambda: has_exact_backlog(cluster, 100), "the nodes do not count 100 keys")
        (listed,) = ask(cluster.processes["a"].admin, "/api/consumers").json()
        assert (listed["name"], listed["backlog"]) == ("search", 100)
        assert len(list(table.follow("search", timeout_seconds=0))) >= 100
        wait_until(lambda: has_exact_backlog(cluster, 0), "the backlog does not return to zero")
        assert min(scrape(cluster)["idle_seconds"]) < float("inf")
        client.drop_table("followed")
        wait_until(lambda: not scrape(cluster), "a dropped consumer is still exported")


def test_one_node_reports_a_trigger_on_an_atomic_table(cluster: RunningCluster) -> None:
    with cluster.connect() as client:
        client.create_table("jobs", resolution="atomic")
        jobs = client.table("jobs")
        jobs["a"] = b"0"
        run_trigger(jobs, "mail", lambda change: None, until_idle=True)
        jobs["a"], jobs["b"] = b"1", b"2"

        def is_reported() -> bool:
            values = scrape(cluster, "jobs", "trigger/mail")
            lags = [lag > 0 for lag in values.pop("lag_seconds", [])]
            expected = {"backlog_keys": [2], "backlog_exact": [1], "dead_letters": [0]}
            return (values, lags) == (expected, [True])

        wait_until(is_reported, "no count of 2")

        def listed() -> list[tuple[str, int]]:
            consumers = ask(cluster.processes["b"].admin, "/api/consumers").json()
            return [(consumer["name"], consumer["backlog"]) for consumer in consumers]

        wait_until(lambda: listed() == [("trigger/mail", 2)], "the page does not list the trigger")
        client.drop_table("jobs")
        wait_until(lambda: not scrape(cluster, "jobs", "trigger/mail"), "it is still exported")


@requires("chromium")
def test_page_shows_exact_incomplete_and_unknown_backlogs() -> None:
    fake = FakeCluster(3)
    fake.consumers = [
        to_builtins(consumer)
        for consumer in (
            Consumer("carts", "crm", 0, True, 0, dead_letters=10),
            Consumer("carts", "mail", 512, False, 120_000_000),
            Consumer("carts", "trigger/search", None, False, None),
            Consumer("carts", "feed/late", 3, True, None, 120_000_000),
            Consumer("carts", "feed/lost", None, False, None, has_lost_changes=True),
        )
    ]
    with serve_admin_page(fake) as url, open_browser(1280, 900) as page:
        page.get(url)
        page.wait_for_text("#consumers", "search")
        assert page.texts("#consumers .number") == [
            *("0", "0 s ago", DASH, "10"),
            *("at least 512", "2 min ago", DASH, DASH),
            *("unknown", "unknown", "unknown", "unknown"),
            *("3", "unknown", "2 min", DASH),
            *("unknown", "unknown", "changes lost", DASH),
        ]
        assert page.texts("#consumers .warn, #consumers .bad") == ["10", "changes lost"]
        assert page.console_messages() == []

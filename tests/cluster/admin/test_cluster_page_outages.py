"""The cluster page says only what is true during an outage and a recovery."""

from collections.abc import Iterator

import pytest
from msgspec import to_builtins

from kvorum.cli.cluster.node_statuses import tables_of
from kvorum.client.inspection_results import answers_in
from kvorum.protocol.health.conditions import Condition, restriction_of
from kvorum.status.overview import overview_document, topology_document
from kvorum.testing import Cluster
from tests.support.fakes.admin_page import FakeCluster, serve_admin_page
from tests.support.processes.browser import Browser, open_browser
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.http import ask
from tests.support.requirements import requires

pytestmark = requires("chromium")


@pytest.fixture(scope="module")
def _browser() -> Iterator[Browser]:
    with open_browser(1280, 900) as browser:
        yield browser


@pytest.fixture
def browser(_browser: Browser) -> Iterator[Browser]:
    yield _browser
    _browser.get("about:blank")  # The page would otherwise keep polling.


def test_page_of_a_dead_node_links_to_other_nodes(
    cluster: RunningCluster, browser: Browser
) -> None:
    browser.get(f"http://{cluster.processes['a'].admin}/")
    browser.wait_for_text("#headline", "All 3 nodes are up.")
    browser.wait_for_text("[data-node=c] .pill", "up")
    cluster.kill("a")
    browser.wait_for_text("#poll-error", "Node a is unreachable.")
    assert browser.text("#health") == "Unknown"
    assert browser.text("#headline").endswith("is unknown.")
    assert browser.texts("#summary-details li, #nodes .pill") == ["unknown"] * 3
    links = [link.get_attribute("href") for link in browser.find_all("#poll-error a")]
    assert links == [f"http://{cluster.processes[name].admin}/" for name in "bc"]
    browser.save_screenshot("own-node-down-links")
    browser.find("#poll-error a").click()
    browser.wait_for_text("#source", "node b")
    browser.wait_for_text("#headline", "Node a is unreachable.")


def test_events_after_a_restart_of_the_node_are_shown_once(
    cluster: RunningCluster, browser: Browser
) -> None:
    admin = cluster.processes["a"].admin

    def events() -> list[str]:
        return [event["name"] for event in reversed(ask(admin, "/api/events").json())]

    def shown() -> list[str]:
        return browser.texts("#events li > :nth-child(2)")

    browser.get(f"http://{admin}/")
    browser.wait_until(lambda: shown() and shown() == events()[:200], "no events are shown")
    cluster.kill("a")
    browser.wait_for_text("#health", "Unknown")
    earlier = shown()
    cluster.start_again("a")
    browser.wait_until(lambda: shown() == (events() + earlier)[:200], "new events are missing")


def test_table_that_serves_reads_is_unavailable_only_for_writes(
    cluster: RunningCluster, browser: Browser
) -> None:
    with cluster.connect("a") as client:
        table = client.table(client.create_table("every-disk", w=3, ttl_seconds=100).name)
        try:
            cluster.kill("c")
            browser.get(f"http://{cluster.processes['a'].admin}/")
            browser.wait_for_text("#headline", "every-disk is unavailable for writes.")
            browser.wait_for_text("#tables", "expire after 1 min 40 s")
            assert browser.texts("#tables .pill:not([hidden])") == ["unavailable for writes"]
            assert not table.get("k").values
        finally:
            cluster.restore_all_nodes()
            client.drop_table(table.name)


@pytest.mark.parametrize(
    ("condition", "tables", "details"),
    [
        (Condition.UNVERIFIED, "Tables default and seats are", "1 of 3 replicas available."),
        (Condition.UNCONFIRMED_START, "Table seats is", "Atomic"),
    ],
    ids=["unverified", "not voting"],
)
def test_replicas_of_recovering_nodes_are_not_called_available(
    browser: Browser, condition: Condition, tables: str, details: str
) -> None:
    """Real nodes are in these states too briefly, so the test changes simulated statuses."""
    with Cluster() as simulated, simulated.client() as client:
        client.create_table("seats", resolution="atomic")
        topology, statuses = client.learn_topology(), client.statuses()
        own, *recovering = answers_in(statuses).values()
        for status in recovering:
            status.restrictions = [restriction_of(condition, "", len(topology.partitions), b"")]
        overview = overview_document(topology, statuses, own, 0, tables_of(client, {}))
    fake = FakeCluster(3)
    fake.routes["/api/topology"] = lambda: to_builtins(topology_document(topology))
    fake.overview_changes = to_builtins(overview)
    with serve_admin_page(fake) as url:
        browser.get(url)
        browser.wait_for_text("#headline", f"{tables} unavailable.")
        assert details in browser.text("#summary-details")
        assert "Every partition" not in browser.text("#summary-details")
        browser.get("about:blank")


def test_copy_button_reports_whether_the_command_was_copied(browser: Browser) -> None:
    fake = FakeCluster(3)
    fake.overview_changes = {"crowded_partitions": 1}
    with serve_admin_page(fake) as url:
        browser.get(url)
        browser.wait_for_text("#actions button", "Copy")
        assert "Undercount/s" in browser.texts("#top-results th")
        browser.run("navigator.clipboard.writeText = () => Promise.reject(new Error())")
        for is_accepted, label in (("false", "Copy failed"), ("true", "Copied")):
            browser.run(f"document.execCommand = () => {is_accepted}")
            # The label is recorded, because "Copied" disappears after two seconds.
            browser.run(
                "const button = document.querySelector('#actions button');"
                " new MutationObserver(() => window.labels.push(button.textContent))"
                ".observe(button, {childList: true}); window.labels = []; button.click()"
            )
            browser.wait_until(lambda: browser.run("return labels.length"), "no label is shown")
            assert browser.run("return labels[0]") == label
        browser.get("about:blank")

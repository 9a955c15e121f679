"""The cluster page in a real browser, with generated data for states that are slow to reach."""

import re
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.fakes.admin_page import FakeCluster, serve_admin_page
from tests.support.processes.browser import Browser, open_browser
from tests.support.requirements import requires

pytestmark = requires("chromium")

HOUR = 3600


@pytest.fixture
def fake() -> FakeCluster:
    return FakeCluster(12)


@pytest.fixture
def page(fake: FakeCluster) -> Iterator[Browser]:
    """A browser that shows ``fake`` as a healthy cluster under load."""
    with serve_admin_page(fake) as url, open_browser(1280, 900) as browser:
        browser.get(url)
        browser.wait_for_text("#repairs-summary", "No backlog")
        yield browser


def region(name: str, lag_us: int) -> dict[str, Any]:
    return {
        "name": name,
        "is_home": name == "home",
        "nodes": 6,
        "answering": 6,
        "partitions_whole": 512,
        "unheard": [],
        "behind_us": lag_us,
        "kept_bytes": 0,
        "text": "",
        "last_lag_us": lag_us,
    }


def test_healthy_cluster_shows_no_warning_and_groups_nodes_by_zone(page: Browser) -> None:
    page.wait_for_text("#health", "Healthy")
    assert page.text("#headline") == "All 12 nodes are up."
    assert not page.find("#actions-card").is_displayed()
    assert page.text("#pending-repairs") == ""
    assert "This is normal while clients are writing." in page.text("#anti-entropy")
    assert page.texts("#nodes .group") == ["Zone z0", "Zone z1", "Zone z2"]
    first_zone = page.texts("#nodes tbody:first-of-type button")
    assert first_zone == ["node-3", "node-6", "node-9", "node-12"]
    assert page.console_messages() == []


def test_headline_warns_about_high_or_unknown_replication_lag(
    fake: FakeCluster, page: Browser
) -> None:
    for lag_us, health, text in (
        (700_000, "Healthy", "Replication lag is 0.7 s."),
        (300_000_000, "Warning", "5 min in region us"),
        (-1, "Warning", "Replication lag is unknown in region us."),
    ):
        fake.overview_changes = {"regions": [region("home", 500_000), region("us", lag_us)]}
        page.wait_for_text("#headline", text)
        page.wait_for_text("#health", health)


def test_page_suggests_no_destructive_command_for_an_unreachable_region(
    fake: FakeCluster, page: Browser
) -> None:
    unreachable = region("us", 60_000_000) | {"answering": 0}
    fake.overview_changes = {"regions": [region("home", 500_000), unreachable]}
    page.wait_for_text("#actions h3", "Region us is unreachable")
    assert page.text("#headline").startswith("Region us is unreachable.")
    assert page.texts("#actions code") == ["kvorum status --nodes 10.0.0.1:7401"]


def test_node_that_refuses_writes_is_listed_before_the_nodes_that_it_affects(
    fake: FakeCluster, page: Browser
) -> None:
    nodes = {name: fake._node(name) | {"state": "has trouble"} for name in fake._names}
    nodes["node-12"] |= {"state": "takes no writes", "writable": False, "is_available": False}
    fake.overview_changes = {"nodes": nodes}
    page.wait_for_text("#actions", "node-12")
    assert "node-12" in page.texts("#actions h3")[0]


def test_overdue_and_incomplete_backups_are_warnings(fake: FakeCluster, page: Browser) -> None:
    assert page.text("#backup") == "Last backup: never."
    now = int(time.time())
    current = {
        "ended": now - 72 * HOUR,
        "due": now + HOUR,
        "incomplete_ended": 0,
        "missing_regions": [],
    }
    overdue = current | {"due": now - HOUR}
    incomplete = current | {"incomplete_ended": now - 48 * HOUR, "missing_regions": ["us"]}
    for backup, health, *terms in (
        (current, "Healthy", "Last backup: 3 days ago."),
        (overdue, "Warning", "3 days ago", "overdue"),
        (incomplete, "Warning", "2 days ago, incomplete", "from us"),
    ):
        fake.overview_changes = {"backup": backup}
        for term in terms:
            page.wait_for_text("#backup", term)
        page.wait_for_text("#health", health)


def test_old_latest_restorable_time_is_a_warning(fake: FakeCluster, page: Browser) -> None:
    for latest, due, health, text in (
        (0, 300, "Warning", "none yet"),
        (1_700_000_000, int(time.time()) + HOUR, "Healthy", "2023-11-14 22:13:20 UTC"),
        (1_700_000_001, 1_700_000_301, "Warning", "2023-11-14 22:13:21 UTC"),
    ):
        fake.overview_changes = {"restorable": {"earliest": 0, "latest": latest, "due": due}}
        page.wait_for_text("#backup", text)
        page.wait_for_text("#health", health)


def test_errors_appear_in_the_headline_and_charts_have_axes(
    fake: FakeCluster, page: Browser
) -> None:
    fake.failures_per_poll = 500
    page.wait_for_text("#headline", "% of requests are failing.")
    page.wait_for_text("#health", "Warning")
    # The fake reports up to 9,998 errors in each interval of ten seconds.
    assert page.texts("#error-chart .value-tick") == ["0", "500", "1,000"]
    assert page.find_all("#error-chart path.errors")
    assert page.texts("#latency-chart .value-tick") == ["0 ms", "5 ms", "10 ms"]
    for chart in ("rate", "error", "latency"):
        times = page.texts(f"#{chart}-chart .time-tick")
        assert len(times) >= 2
        assert all(re.fullmatch(r"\d\d:\d\d", label) for label in times)


def test_request_rate_is_a_dash_until_it_can_be_computed(fake: FakeCluster, page: Browser) -> None:
    rate = "[data-node=node-1] [data-label='Requests/s']"
    page.wait_until(lambda: page.text(rate)[0].isdigit(), "no rate is shown")
    # While the node's clock does not advance, the page has only one point in time, as at its start.
    fake.overview_changes = {"at_us": time.time_ns() // 1000}
    page.wait_for_text(rate, "\N{EN DASH}")


def test_names_and_messages_are_never_interpreted_as_html(fake: FakeCluster, page: Browser) -> None:
    markup = "<b>bold</b>"
    fake.overview_changes = {"unavailable_tables": {"home": [markup]}, "outages": [markup]}
    page.wait_for_text("#headline", f"Table {markup} is unavailable.")
    page.wait_for_text("#health", "Outage")
    assert markup in page.text("#summary-details")
    assert page.find_all("b") == []


def test_error_in_the_page_is_not_reported_as_an_unreachable_node(
    fake: FakeCluster, page: Browser
) -> None:
    fake.overview_changes = {"outages": None}
    page.wait_for_text("#poll-error", "This page failed to display the cluster")
    assert any("TypeError" in message for message in page.console_messages())


def test_dead_machine_is_one_finding_and_one_action(fake: FakeCluster) -> None:
    for index, name in enumerate(fake._names):
        machine, core = divmod(index, 4)
        fake.places[name] = {
            "machine": f"m{machine + 1}",
            "zone": ("north", "south", "west")[machine],
            "address": f"10.0.0.{machine + 1}:{7401 + core}",
        }
    fake._owners = [[1 + n % 4, 5 + n // 4 % 4, 9 + n // 16 % 4] for n in range(1024)]
    down = {"answers": False, "state": "no answer", "problems": ["unreachable"], "command": "run"}

    def fail(*names: str) -> None:
        nodes = {name: down if name in names else fake._node(name) for name in fake._names}
        fake.overview_changes = {"nodes": nodes}

    with serve_admin_page(fake) as url, open_browser(1280, 1300) as page:
        page.get(url)
        page.wait_for_text("#headline", "12 nodes on 3 machines")
        page.wait_for_text("#nodes", "node-12")
        assert page.texts("#nodes .group")[2] == "Zone west, machine m3"
        fail(*fake._names[8:])
        page.wait_for_text("#headline", "Machine m3 is unreachable.")
        page.wait_for_text("#partitions", "1,024")
        assert page.texts("#actions h3") == ["Machine m3 is unreachable"]
        assert page.texts("#actions code") == [
            "run",
            "kvorum remove m3 --lost --nodes 10.0.0.1:7401",
        ]
        assert page.texts("#partitions th") == ["m3"]
        page.save_screenshot("dead-machine")
        fail("node-1", *fake._names[8:])
        page.wait_for_text("#headline", "Machine m3 is unreachable. Node node-1 is unreachable.")
        fault = {"state": "has trouble", "faults": ["is cut off from m1 and m2"]}
        apart = fault | {"is_cut_off": True, "is_isolated": True, "is_available": False}
        nodes = {name: fake._node(name) for name in fake._names}
        nodes |= {name: nodes[name] | apart for name in fake._names[8:]}
        sentence = "m3 is cut off from m1 and m2"
        fake.overview_changes = {"nodes": nodes, "network_partitions": [sentence]}
        page.wait_for_text("#headline", sentence)
        page.wait_for_text("#summary-details", "2 of 3 replicas")
        assert (page.text("#headline"), page.texts("#actions h3")) == (f"{sentence}.", [sentence])
        fake.overview_changes = {"partitions_sharing_machine": 1024}
        page.wait_for_text("#actions", "Add a machine")
        fake.overview_changes = {"crowded_partitions": 493, "partitions_sharing_machine": 493}
        page.wait_for_text("#headline", "493 partitions")
        assert page.texts("#actions code") == ["kvorum spread --nodes 10.0.0.1:7401"]
        assert page.console_messages() == []

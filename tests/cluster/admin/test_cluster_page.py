"""The cluster page in a real browser, served by real nodes.

The tests save screenshots in ``test-results``.
"""

import json
import re
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import urlopen

from selenium.webdriver.common.keys import Keys

import kvorum
from kvorum.wire.messages import StatusAnswer
from tests.support import command_line
from tests.support.mentions import assert_mentions
from tests.support.processes.browser import Browser, open_browser
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster, up
from tests.support.processes.ports import free_port_range
from tests.support.requirements import requires

pytestmark = requires("chromium")

SHOWN_WITHIN_SECONDS = 5
USE_DARK_THEME = "document.documentElement.dataset.theme = 'dark'"


def open_page(browser: Browser, cluster: RunningCluster, name: str = "a") -> str:
    """Open the cluster page of a node, and return the address of its admin port."""
    admin = cluster.processes[name].admin
    browser.get(f"http://{admin}/")
    browser.wait_until(lambda: browser.find_all("#nodes [data-node]"), "no nodes are shown")
    return str(admin)


def node_states(browser: Browser) -> dict[str, str]:
    """Return the state that the page shows for each node."""
    return {
        row.get_attribute("data-node") or "": row.find_element("css selector", ".pill").text
        for row in browser.find_all("#nodes [data-node]")
    }


def node_values(browser: Browser, name: str) -> dict[str, str]:
    """Return the values in the row of a node, by column."""
    cells = browser.find_all(f"#nodes [data-node={name}] td[data-label]")
    return {cell.get_attribute("data-label") or "": cell.text for cell in cells}


def wait_for_summary(browser: Browser, health: str, headline: str) -> None:
    browser.wait_until(
        lambda: browser.texts("#health, #headline") == [health, headline],
        f"the summary is not {health}: {headline}",
    )


def wait_for_partitions(browser: Browser, row: list[str]) -> None:
    """Wait until the only row has these unavailable nodes, partition count and replicas left."""
    browser.wait_until(
        lambda: browser.texts("#partitions tr > :not(:last-child)") == row,
        f"the partitions with unavailable replicas are not {row}",
    )


def fault_tolerance_text(admin: str) -> str:
    with urlopen(f"http://{admin}/api/overview") as response:
        text: str = json.load(response)["margin"]["text"]
    assert text
    return text


def wrapped_cells(browser: Browser) -> list[str]:
    """Return the table cells and menu items that take more than one line."""
    texts: list[str] = browser.run(
        "return [...document.querySelectorAll('th, td:not(.text), nav, nav a')].filter(e =>"
        " e.checkVisibility() && e.getBoundingClientRect().height > 45).map(e => e.textContent)"
    )
    return texts


def test_page_shows_node_statistics_and_reports_only_the_killed_node(is_timed: bool) -> None:
    with running_cluster(engine=ON_DISK, admin=True) as cluster, open_browser(1280, 900) as browser:
        with cluster.connect() as client:
            client.table("default").set_many({f"key {index}": b"book" for index in range(300)}, w=3)
        admin = open_page(browser, cluster)
        wait_for_summary(browser, "Healthy", "All 3 nodes are up.")
        browser.wait_for_text("#summary-details", "Every partition has 3 replicas available.")
        # The count is a lower bound, because records may be counted twice during a flush.
        browser.wait_until(
            lambda: int(node_values(browser, "b")["Records"].replace(",", "") or 0) >= 300,
            "the records are not counted",
        )
        browser.wait_until(
            lambda: node_values(browser, "b")["Partitions"] == "64", "b is not complete"
        )
        values = node_values(browser, "b")
        assert values["Address"] == str(cluster.processes["b"].address)
        assert values["Memory"].endswith(" MiB")
        assert values["Disk free"].endswith(("MiB", "GiB", "TiB"))
        assert not browser.find("#actions-card").is_displayed()
        assert not browser.find("#partitions-card").is_displayed()
        assert wrapped_cells(browser) == []
        browser.save_screenshot("three-nodes")

        cluster.processes["c"].kill()
        seconds = browser.wait_for_text("[data-node=c] .pill", "unreachable")
        if is_timed:
            assert seconds < SHOWN_WITHIN_SECONDS
        wait_for_summary(browser, "Warning", "Node c is unreachable.")
        details = f"2 of 3 replicas available. {fault_tolerance_text(admin)}"
        browser.wait_for_text("#summary-details", details)
        wait_for_partitions(browser, ["c", "64", "2"])
        remove = f"kvorum remove c --lost --nodes {cluster.processes['a'].address}"
        assert browser.texts("#actions code")[1] == remove
        assert_mentions(browser.text("#actions"), "only on c", "lost")
        browser.wait_for_text("#events", "peer_lost")
        browser.find("[data-node=c] button").click()
        browser.wait_for_text("#nodes", "Gossip state on node a: dead.")
        browser.wait_until(
            lambda: node_states(browser).items() >= {"a": "up", "b": "up"}.items(),
            "the surviving nodes are not shown as up",
        )
        assert wrapped_cells(browser) == []
        assert browser.low_contrast_texts() == []
        browser.run(USE_DARK_THEME)
        browser.save_screenshot("node-down-dark")
        assert browser.low_contrast_texts() == []
        assert browser.requested_hosts() == {admin}
        assert browser.console_messages() == []


def test_page_suggests_a_working_command_to_restart_a_dead_node() -> None:
    with running_cluster(engine=ON_DISK, admin=True) as cluster, open_browser(1280, 900) as browser:
        admin = open_page(browser, cluster)
        cluster.processes["c"].kill()
        browser.wait_for_text("#actions code", "kvorum serve --name c")
        restart = browser.text("#actions code").replace("kvorum", f"{sys.executable} -m kvorum", 1)
        with subprocess.Popen(restart.split()) as restarted:
            try:
                browser.wait_until(lambda: node_states(browser)["c"] == "up", "c did not restart")
                open_page(browser, cluster, "c")  # The command must keep the node's admin port.
            finally:
                restarted.terminate()

        with cluster.connect("a") as client:
            client.change_member("c", "lose")
        browser.get(f"http://shop.1:key@{admin}/")  # Credentials in the URL must not break fetch.
        for term in ("too few nodes", "replication factor of 3"):
            browser.wait_for_text("#headline", term)
        browser.wait_for_text("#health", "Warning")
        browser.wait_for_text("#actions h3", "Add a node")
        browser.wait_for_text("#actions code", "kvorum up --scale 3")
        browser.save_screenshot("too-few-nodes")


def test_charts_include_requests_from_before_the_page_was_opened(cluster: RunningCluster) -> None:
    with cluster.connect() as client:
        table = client.table("default")
        end = time.monotonic() + 25  # This covers at least two sample intervals of ten seconds.
        while time.monotonic() < end:
            table.set_many({f"key {index}": b"book" for index in range(50)})
            table.get("key 1")
            time.sleep(0.2)
    with open_browser(1280, 900) as browser:
        open_page(browser, cluster)
        line = "return document.querySelector('#rate-chart .writes')?.getAttribute('d') || ''"
        browser.wait_until(lambda: "L" in browser.run(line), "the chart is empty")
        highest_tick = browser.texts("#rate-chart .value-tick")[-1]
        assert highest_tick != "1", "the axis is that of a chart without requests"
        assert browser.texts("#latency-chart .value-tick")[-1].endswith("s")
        assert browser.console_messages() == []


def test_page_shows_a_backup_that_was_just_made(cluster: RunningCluster, tmp_path: Path) -> None:
    nodes = str(cluster.processes["a"].address)
    backup = command_line.kvorum("backup", str(tmp_path / "backup"), "--nodes", nodes)
    assert backup.code == 0, backup.err
    with open_browser(1280, 900) as browser:
        open_page(browser, cluster)
        browser.wait_until(lambda: browser.text("#backup").endswith(" ago."), "no backup is shown")


def test_page_shows_unavailable_tables_during_a_network_partition(tmp_path: Path) -> None:
    port = free_port_range(4)
    options = ("--regions=eu,us", "--nodes=1", "--engine=memory", "--partitions=8")
    ports = ("--http-port=0", f"--admin-port={port + 2}")
    with up(tmp_path, port, *options, *ports) as (_, ready), open_browser(1280, 900) as browser:
        eu, us = ready["nodes"]["a"], ready["nodes"]["b"]
        with kvorum.connect(eu["address"]) as client:
            client.create_table("seats", resolution="atomic")
        browser.get(us["admin"])
        # The lag of a new cluster is unknown at first, and would stay unknown during the partition.
        browser.wait_until(
            lambda: re.search(r"Replication lag is [\d.]+ s\.", browser.text("#headline")),
            "the lag is not known in both regions",
        )
        browser.wait_for_text("#nodes", "Region us")
        assert browser.texts("#nodes .group") == ["Region eu", "Region us"]

        assert command_line.kvorum("up", "--data", str(tmp_path), "--cut", "us").code == 0
        browser.wait_for_text("#headline", "Table seats is unavailable in region us.")
        browser.wait_for_text("#headline", "Regions eu and us")
        browser.wait_for_text("#headline", " s in region us.")
        browser.wait_for_text("#health", "Outage")
        browser.wait_for_text("#tables", "unavailable in us")
        browser.wait_for_text("#actions", "Regions eu and us")
        browser.save_screenshot("network-partition")
        assert browser.low_contrast_texts() == []

        assert command_line.kvorum("up", "--data", str(tmp_path), "--heal").code == 0
        browser.wait_until(
            lambda: "region" not in browser.text("#headline").lower(), "the outage is still shown"
        )


def hints_shown(browser: Browser) -> dict[tuple[str, str], int]:
    """Return the hint counts on the page, by the node that stores them and their owner."""
    rows = [row.text.split() for row in browser.find_all("#hints tr")]
    return {(row[0], row[1]): int(row[2]) for row in rows}


def hints_stored(cluster: RunningCluster) -> dict[tuple[str, str], int]:
    """Return the hint counts that the nodes report, in the same form as ``hints_shown``."""
    with cluster.connect() as client:
        return {
            (name, peer.name): peer.hints
            for name, status in client.statuses().items()
            if isinstance(status, StatusAnswer)
            for peer in status.peers
            if peer.hints
        }


def test_hints_are_shown_until_they_are_delivered() -> None:
    with running_cluster(nodes=4, admin=True) as cluster, open_browser(1280, 900) as browser:
        open_page(browser, cluster)
        browser.wait_for_text("#repairs-summary", "No backlog")
        assert not browser.find("#hints-table").is_displayed()
        assert "Hints stored" not in browser.text("#repair-counters")
        cluster.processes["d"].kill()
        wait_for_partitions(browser, ["d", "48", "2"])
        with cluster.connect("a") as client:
            for number in range(60):
                client.table("default").put(f"key {number}", b"book")

        def shows_all_hints() -> bool:
            shown = hints_shown(browser)
            return {owner for _, owner in shown} == {"d"} and shown == hints_stored(cluster)

        # A put is acknowledged before its last hint is stored, and the page polls once a second.
        browser.wait_until(shows_all_hints, "the page does not show the stored hints")
        browser.wait_for_text("#repairs-summary", " hints are waiting for delivery")
        browser.wait_for_text("#repair-counters", "Hints stored for unavailable nodes")
        browser.save_screenshot("hints")
        assert browser.low_contrast_texts() == []

        cluster.start_again("d")
        for card in ("#hints-table", "#partitions-card"):
            browser.wait_until(
                lambda card=card: not browser.find(card).is_displayed(), f"{card} is still shown"
            )
        browser.wait_for_text("#repair-counters", "Hints delivered")
        assert browser.console_messages() == []


def test_page_reports_when_its_own_node_is_down_and_recovers(
    cluster: RunningCluster, is_timed: bool
) -> None:
    with open_browser(1100, 900) as browser:

        def wait_for_recovery() -> None:
            banner = browser.find("#poll-error")
            browser.wait_until(lambda: not banner.is_displayed(), "the error is still shown")

        open_page(browser, cluster)
        wait_for_recovery()
        cluster.processes["a"].kill()
        seconds = browser.wait_for_text("#poll-error", "Node a is unreachable.")
        if is_timed:
            assert seconds < SHOWN_WITHIN_SECONDS
        browser.wait_for_text("#health", "Unknown")
        browser.save_screenshot("own-node-down")
        assert browser.low_contrast_texts() == []
        cluster.start_again("a")
        wait_for_recovery()

        cluster.processes["a"].pause()
        browser.wait_for_text("#poll-error", "Node a is not responding.")
        cluster.processes["a"].resume()
        wait_for_recovery()


def test_pages_work_with_a_keyboard_a_phone_and_a_screen_reader(cluster: RunningCluster) -> None:
    with open_browser(500, 900) as browser:
        open_page(browser, cluster)
        browser.find("#nodes button").send_keys(Keys.ENTER)
        browser.wait_for_text("#nodes", "Owns 64 partitions.")
        for path in ("", "browse"):
            browser.driver.execute_cdp_cmd(
                "Emulation.setDeviceMetricsOverride",
                {"width": 390, "height": 800, "deviceScaleFactor": 2, "mobile": True},
            )
            browser.get(f"http://{cluster.processes['a'].admin}/{path}")
            browser.wait_until(lambda: browser.find_all("#tables a, #table option"), "no tables")
            width = browser.run("return document.documentElement.scrollWidth")
            assert width <= 390, "the page scrolls horizontally"
            browser.save_screenshot(f"phone{path}")
            unlabelled = browser.run(
                "return [...document.querySelectorAll('button, input, select, textarea, a')]"
                ".filter(e => e.checkVisibility() && !(e.labels && e.labels.length)"
                " && !e.textContent.trim() && !e.getAttribute('aria-label'))"
                ".map(e => e.id || e.outerHTML)"
            )
            assert unlabelled == [], "a screen reader has no name for these controls"
            missing_labels = browser.run(
                "return [...document.querySelectorAll('[aria-labelledby]')]"
                ".map(e => e.getAttribute('aria-labelledby'))"
                ".filter(id => !document.getElementById(id))"
            )
            assert missing_labels == []
            assert len(browser.find_all("h1")) == 1

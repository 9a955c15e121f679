"""The page of the cluster in a real browser: real nodes, and a cluster larger than any here.

Pictures of what it looked like are kept in ``test-results``.
"""

import subprocess
import sys
import time

from selenium.webdriver.common.keys import Keys

from kvorum.wire.messages import StatusAnswer
from tests.support.fakes.admin_page import FakeCluster, serve_admin_page
from tests.support.processes.browser import Browser, open_browser
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.requirements import requires

pytestmark = requires("chromium")

SHOWN_WITHIN_SECONDS = 5
DARK = "document.documentElement.dataset.theme = 'dark'"


def open_page(browser: Browser, cluster: RunningCluster, name: str = "a") -> str:
    admin = cluster.processes[name].admin
    browser.get(f"http://{admin}/")
    browser.wait_until(lambda: browser.find_all("#members tr"), "no members are shown")
    return str(admin)


def states(browser: Browser) -> dict[str, str]:
    """What the page says of each member."""
    rows = browser.find_all("#members tr[data-member]")
    return {
        row.get_attribute("data-member") or "": row.find_element("css selector", ".pill").text
        for row in rows
    }


def figures(browser: Browser, name: str) -> dict[str, str]:
    """The figures of one member, by the heads of their columns."""
    cells = browser.find_all(f"#members tr[data-member={name}] td[data-name]")
    return {cell.get_attribute("data-name") or "": cell.text for cell in cells}


def _number(text: str) -> int:
    return int(text.replace(",", "") or 0)


def lines_broken(browser: Browser) -> list[str]:
    """Cells of tables, and the menu, that take more than one line."""
    found: list[str] = browser.run(
        "return [...document.querySelectorAll('th, td:not(.text), nav, nav a')].filter(e =>"
        " e.checkVisibility() && e.getBoundingClientRect().height > 45).map(e => e.textContent)"
    )
    return found


def test_members_have_their_figures_and_only_a_killed_node_looks_ill() -> None:
    with running_cluster(engine="lmdb", admin=True) as cluster, open_browser(1280, 900) as browser:
        with cluster.connect() as client:
            rows = client.table("default")
            rows.set_many({f"key {index}": b"book" for index in range(300)}, w=3)
        admin = open_page(browser, cluster)
        browser.wait_until(lambda: states(browser) == dict.fromkeys("abc", "up"), "all are up")
        well = "All 3 nodes answer. Every partition has all its 3 owners."
        browser.wait_until(lambda: browser.text("#verdict") == well, "the verdict is another")
        # A few records that are on their way into the engine may be counted twice.
        browser.wait_until(lambda: _number(figures(browser, "b")["Records"]) >= 300, "no records")
        told = figures(browser, "b")
        assert told["Partitions"] == "64"
        assert told["Memory"].endswith(" MiB")
        assert told["Disk free"].endswith(("MiB", "GiB", "TiB"))
        assert not browser.find("#to-do-card").is_displayed()
        assert not browser.find("#partitions-card").is_displayed()
        assert lines_broken(browser) == []
        browser.keep_picture("three-nodes")

        cluster.processes["c"].kill()
        took = browser.wait_until(
            lambda: states(browser)["c"].startswith("no answer"), "c was killed and seems to live"
        )
        assert took < SHOWN_WITHIN_SECONDS
        verdict = (
            "1 node does not answer: c. Every partition has at least 2 of 3 owners up. "
            "All tables remain available. If one more node fails, nothing can be read or written."
        )
        browser.wait_until(lambda: browser.text("#verdict") == verdict, "the verdict is another")
        others = {"a": "up", "b": "up"}
        browser.wait_until(lambda: states(browser).items() >= others.items(), "others look ill")
        lacking = browser.find_all("#partitions tr")
        assert [row.text.split()[:3] for row in lacking] == [["c", "64", "2"]]
        lose = f"kvorum remove c --lost --nodes {cluster.processes['a'].address}"
        assert browser.find_all("#to-do code")[1].text == lose
        browser.wait_until(lambda: "peer lost" in browser.text("#events"), "no event tells of it")
        browser.find("#members tr:nth-child(5) button").click()
        browser.wait_until(lambda: "a believes it dead" in browser.text("#members"), "c lives on")
        assert states(browser).items() >= others.items()
        assert lines_broken(browser) == []
        assert browser.too_faint() == []
        browser.run(DARK)
        browser.keep_picture("one-is-dead-dark")
        assert browser.too_faint() == []
        assert browser.hosts() == {admin}
        assert browser.complaints() == []


def test_a_dead_node_comes_back_by_the_command_shown_and_too_few_nodes_are_not_well() -> None:
    with running_cluster(engine="lmdb", admin=True) as cluster, open_browser(1280, 900) as browser:
        admin = open_page(browser, cluster)
        cluster.processes["c"].kill()
        browser.wait_until(lambda: browser.find_all("#to-do code"), "there is nothing to do")
        start = browser.text("#to-do code")
        port = cluster.processes["c"].admin
        with subprocess.Popen(
            start.replace("kvorum", f"{sys.executable} -m kvorum", 1).split()
        ) as c:
            browser.wait_until(lambda: states(browser)["c"] == "up", "the command is of no use")
            browser.get(f"http://{port}/")
            browser.wait_until(lambda: browser.find_all("#members tr"), "it has another port")
            c.terminate()

        with cluster.connect("a") as client:
            client.change_member("c", "lose")
        browser.get(f"http://shop.1:key@{admin}/")  # A login in the address does no harm.
        few = "Each record has only 2 replicas instead of 3. If one more node fails, nothing can be read"
        browser.wait_until(lambda: browser.text("#verdict").startswith(few), "all is well")
        assert "Add a node" in browser.text("#to-do")
        assert browser.text("#to-do code") == "kvorum up --scale 3"
        browser.keep_picture("too-few-nodes")


def test_charts_are_full_when_somebody_comes(cluster: RunningCluster) -> None:
    """Requests made before the page was open are in them."""
    with cluster.connect() as client:
        rows = client.table("default")
        end = time.monotonic() + 25  # two whole intervals of ten seconds, and some more
        while time.monotonic() < end:
            rows.set_many({f"key {index}": b"book" for index in range(50)})
            rows.get("key 1")
            time.sleep(0.2)
    with open_browser(1280, 900) as browser:
        open_page(browser, cluster)
        drawn = "return document.querySelector('#rate-chart .put')?.getAttribute('d') || ''"
        browser.wait_until(lambda: browser.run(drawn).count("L") >= 1, "the chart is empty")
        assert browser.text("#latencies div:last-child dd").endswith("s")
        assert browser.complaints() == []


def hints_shown(browser: Browser) -> dict[tuple[str, str], int]:
    """How many hints the page shows, by keeper and owner."""
    rows = [row.text.split() for row in browser.find_all("#owed tr")]
    return {(row[0], row[1]): int(row[2]) for row in rows}


def hints_kept(cluster: RunningCluster) -> dict[tuple[str, str], int]:
    """The same, as the nodes say themselves."""
    with cluster.connect() as client:
        return {
            (name, peer.name): peer.hints
            for name, answer in client.statuses().items()
            if isinstance(answer, StatusAnswer)
            for peer in answer.peers
            if peer.hints
        }


def test_hints_that_wait_are_shown_with_their_age_and_gone_once_handed_over() -> None:
    with running_cluster(nodes=4, admin=True) as cluster, open_browser(1280, 900) as browser:
        open_page(browser, cluster)
        browser.wait_until(lambda: browser.text("#repairs-summary") == "nothing waits", "what?")
        assert not browser.find("#owed-table").is_displayed()
        assert "writes kept" not in browser.text("#work")
        cluster.processes["d"].kill()
        browser.wait_until(lambda: states(browser)["d"].startswith("no answer"), "d is alive")
        missing = ["d", "48", "2"]
        browser.wait_until(
            lambda: browser.text("#partitions").split()[:3] == missing, "no copy is missing"
        )
        with cluster.connect("a") as client:
            for number in range(60):
                client.table("default").put(f"key {number}", b"book")

        def are_shown() -> bool:
            shown = hints_shown(browser)
            return {owner for _, owner in shown} == {"d"} and shown == hints_kept(cluster)

        # A put is answered before its last hint is kept, and the page asks now and then only.
        browser.wait_until(are_shown, "the hints for d are not those that are kept")
        assert browser.text("#repairs-summary").endswith(" wait for absent nodes")
        browser.wait_until(lambda: "writes kept for" in browser.text("#work"), "not counted")
        browser.keep_picture("hints-wait")
        assert browser.too_faint() == []
        cluster.start_again("d")
        browser.wait_until(lambda: not browser.find("#owed-table").is_displayed(), "they stay")
        browser.wait_until(lambda: not browser.find("#partitions-card").is_displayed(), "missing")
        browser.wait_until(lambda: "given to their owners" in browser.text("#work"), "not told")
        assert browser.complaints() == []


def test_the_page_says_when_its_node_is_gone_and_when_it_is_back(
    cluster: RunningCluster,
) -> None:
    with open_browser(1100, 900) as browser:
        open_page(browser, cluster)
        assert not browser.find("#gone").is_displayed()
        cluster.processes["a"].kill()
        gone = "Node a is gone: it cannot be reached."
        took = browser.wait_until(lambda: gone in browser.text("#gone"), "a is gone")
        assert took < SHOWN_WITHIN_SECONDS
        browser.keep_picture("its-node-is-gone")
        assert browser.too_faint() == []
        cluster.start_again("a")
        browser.wait_until(lambda: not browser.find("#gone").is_displayed(), "a is back")
        cluster.processes["a"].pause()
        mute = "it does not answer in time"
        browser.wait_until(lambda: mute in browser.text("#gone"), "a is mute")
        cluster.processes["a"].resume()
        browser.wait_until(lambda: not browser.find("#gone").is_displayed(), "a speaks again")


def test_a_keyboard_and_a_phone_are_enough(cluster: RunningCluster) -> None:
    with open_browser(500, 900) as browser:
        open_page(browser, cluster)
        address = str(cluster.processes["a"].address)
        browser.find("#members button").send_keys(Keys.ENTER)
        browser.wait_until(lambda: address in browser.text("#members"), "no details")
        for path in ("", "browse"):
            browser.driver.execute_cdp_cmd(
                "Emulation.setDeviceMetricsOverride",
                {"width": 390, "height": 800, "deviceScaleFactor": 2, "mobile": True},
            )
            browser.get(f"http://{cluster.processes['a'].admin}/{path}")
            browser.wait_until(lambda: browser.find_all("#members tr, #table option"), "nothing")
            wide = browser.run("return document.documentElement.scrollWidth")
            assert wide <= 390, "one must scroll sideways"
            browser.keep_picture(f"phone{path}")
            nameless = browser.run(
                "return [...document.querySelectorAll('button, input, select, textarea, a')]"
                ".filter(e => e.checkVisibility() && !(e.labels && e.labels.length)"
                " && !e.textContent.trim() && !e.getAttribute('aria-label'))"
                ".map(e => e.id || e.outerHTML)"
            )
            assert nameless == [], "a screen reader has no name for these"
            ids = browser.run(
                "return [...document.querySelectorAll('[aria-labelledby]')]"
                ".map(e => e.getAttribute('aria-labelledby'))"
                ".filter(id => !document.getElementById(id))"
            )
            assert ids == []
            assert browser.run("return document.querySelectorAll('h1').length") == 1


def test_a_hundred_nodes_and_1024_partitions_never_keep_the_page_busy() -> None:
    cluster = FakeCluster(100, unstable=True)
    with serve_admin_page(cluster) as url, open_browser(1280, 900, trace=True) as browser:
        browser.get(url)
        members = "return document.querySelectorAll('#members tr[data-member]').length"
        browser.wait_until(lambda: browser.run(members) == 100, "no members")
        browser.wait_until(lambda: browser.run("return state.turns") >= 4, "no further turns")
        browser.run("document.querySelector('#members tr:nth-child(7) button').click()")
        browser.wait_until(lambda: browser.run("return state.turns") >= 7, "no further turns")
        longest = browser.longest_task_ms()
        assert longest < max(100, 4 * browser.yardstick_ms())
        browser.keep_picture("a-hundred-nodes")
        assert browser.complaints() == []

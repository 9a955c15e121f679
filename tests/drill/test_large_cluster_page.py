"""The admin page stays responsive for a large cluster.

The timed test runs alone, because Chromium's driver gives up if collecting the trace takes 30
seconds.
"""

from tests.support.fakes.admin_page import FakeCluster, serve_admin_page
from tests.support.processes.browser import open_browser
from tests.support.requirements import requires

pytestmark = requires("chromium")


def test_page_stays_responsive_with_100_nodes_and_1024_partitions(is_timed: bool) -> None:
    cluster = FakeCluster(100, unstable=True)
    with serve_admin_page(cluster) as url, open_browser(1280, 900, trace=is_timed) as browser:
        browser.get(url)
        nodes = "return document.querySelectorAll('#nodes [data-node]').length"
        browser.wait_until(lambda: browser.run(nodes) == 100, "the nodes are not shown")
        browser.wait_until(lambda: browser.run("return state.polls") >= 4, "polling has stopped")
        browser.run("document.querySelector('[data-node=node-4] button').click()")
        browser.wait_until(lambda: browser.run("return state.polls") >= 7, "polling has stopped")
        if is_timed:
            longest = browser.longest_task_ms()
            assert longest < max(100, 4 * browser.reference_layout_ms())
        browser.save_screenshot("100-nodes")
        assert browser.console_messages() == []

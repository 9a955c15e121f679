"""The busiest keys of real nodes, on the cluster page and with requests over HTTP."""

from urllib.parse import quote

from kvorum.client.ops.control_requests import make_top_request
from tests.support.processes.browser import open_browser
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.processes.http import ask
from tests.support.requirements import requires
from tests.support.waiting import wait_until

MARKUP = "<img src=x onerror=alert(1)>"


@requires("chromium")
def test_page_measures_on_request_and_shows_keys_as_text(cluster: RunningCluster) -> None:
    with cluster.connect() as client, open_browser(1280, 1400) as browser:
        browser.get(f"http://{cluster.processes['a'].admin}/")
        browser.find("#top-toggle").click()

        def shows_keys() -> bool:
            client.table("default").get_many([MARKUP, b"\xff\x1b"])
            return {MARKUP, r"\xff\x1b"} <= set(browser.texts("#top-keys th"))

        browser.wait_until(shows_keys, "the keys are not shown")
        assert not browser.find_all("#top-keys img")
        browser.save_screenshot("busiest-keys")
        cluster.kill("c")
        browser.wait_until(lambda: "node c" in browser.text("#top-problems"), "c is not named")
        assert not browser.console_messages()


def test_http_requests_are_counted_once() -> None:
    with running_cluster(nodes=1, http=True) as cluster, cluster.connect() as client:
        http, table = cluster.processes["a"].http, client.table("default")
        path = f"/tables/default/keys/{quote(MARKUP)}"
        counts: dict[bytes, tuple[int, int]] = {}

        def measure() -> bool:
            """Return whether the measurement has covered all requests, from first to last."""
            request, call = make_top_request(1, 1, 10), client.runtime.new_call()
            client.runtime.submit([request], call)
            table.get("first")
            ask(http, f"{path}?replace=true", method="PUT", body=b"v")
            ask(http, path)
            ask(http, path, headers={"X-Kvorum-Trace": "1"})
            batch = b'{"requests": [{"op": "get", "key": "%b"}]}' % MARKUP.encode()
            headers = {"Content-Type": "application/json"}
            ask(http, "/tables/default/batch", method="POST", body=batch, headers=headers)
            ask(http, path, method="DELETE")
            table.get("last")
            client.runtime.wait(call, [request])
            counts.clear()
            counts.update({key.key: (key.reads, key.writes) for key in request.outcome().keys})
            return {b"first", b"last"} <= counts.keys()

        wait_until(measure, "no measurement covers the requests")
        assert counts[MARKUP.encode()] == (3, 2)

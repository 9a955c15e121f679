"""Web pages from other origins, and stored values, in Chromium."""

import io
import json
import re
import threading
import wave
from contextlib import ExitStack, contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support.processes.browser import open_browser
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.processes.haproxy import haproxy
from tests.support.requirements import HAPROXY, NODE_MODULES, requires
from tests.support.waiting import wait_until

pytestmark = requires("chromium")
ROOT = Path(__file__).parents[2]
EXAMPLE = (ROOT / "examples" / "seats.html").read_text()
EXAMPLE_NODE = "127.0.0.1:7481"
IMAGE = b'<svg xmlns="http://www.w3.org/2000/svg" width="7" height="5">%b</svg>'
SCRIPT = b"<script>document.documentElement.id = 'ran'</script>"
# Holds back the page's next write until the test calls ``release``.
DELAY_NEXT_WRITE = """
const send = window.fetch;
window.fetch = (url, options) => !options ? send(url) : new Promise(resolve => {
  window.release = () => { window.fetch = send; resolve(send(url, options)); };
});
"""
COUNT_RECONNECTIONS = """
window.reconnections = 0;
new MutationObserver(changes => window.reconnections += changes.filter(
  change => change.addedNodes[0]?.data == "Reconnecting").length
).observe(document.querySelector("#notice"), {childList: true});
"""
LOAD_ELEMENT = """
const [tag, src, done] = arguments;
const element = Object.assign(document.createElement(tag), {src});
element.onload = () => done(element.naturalWidth ?? "loaded");
element.onerror = () => done("blocked");
document.body.append(element);
"""
FETCH = """
const [url, options, done] = arguments;
fetch(url, options).then(response => response.text()).then(done, () => done("blocked"));
"""
# Follows a feed with each replacement for EventSource, and records the keys that each one reports.
REPLACEMENTS = """<!doctype html>
<script src="modules/event-source-polyfill/src/eventsource.js"></script>
<script type="importmap">{"imports": {
  "eventsource-parser": "./modules/eventsource-parser/dist/index.js",
  "./modules/@microsoft/fetch-event-source/lib/esm/parse":
    "./modules/@microsoft/fetch-event-source/lib/esm/parse.js"
}}</script>
<script type="module">
import { EventSource } from "./modules/eventsource/dist/index.js";
import { fetchEventSource } from "./modules/@microsoft/fetch-event-source/lib/esm/fetch.js";

const url = location.hash.slice(1);
window.seen = { eventsource: [], polyfill: [], microsoft: [], microsoftAgain: [] };
window.faults = [];
function record(name, event, data) {
  try {
    seen[name].push(event || JSON.parse(data).key.text);
  } catch {
    faults.push([name, data]);
  }
}
for (const [name, Source] of [["eventsource", EventSource], ["polyfill", EventSourcePolyfill]]) {
  const feed = new Source(url);
  feed.addEventListener("position", () => record(name, "position"));
  feed.onmessage = event => record(name, "", event.data);
}
for (const name of ["microsoft", "microsoftAgain"]) {
  fetchEventSource(url, { onmessage: message => record(name, message.event, message.data) });
}
</script>
"""


class QuietFiles(SimpleHTTPRequestHandler):
    def log_message(self, *arguments):
        pass


@contextmanager
def web_server(folder):
    """Serve the files of a folder, and yield the origin."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietFiles, directory=folder)) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.05])
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
            thread.join()


def node_allowing(origins):
    config = {"request_timeout_ms": 60_000, "http_cors_origins": json.dumps(origins)}
    return running_cluster(1, ON_DISK, config, partitions=4, admin=True, http=True)


def two_seconds_of_sound():
    file = io.BytesIO()
    with wave.open(file, "wb") as sound:
        sound.setparams((1, 1, 8000, 0, "NONE", ""))
        sound.writeframes(bytes(16_000))
    return file.getvalue()


@pytest.mark.parametrize("route", ["direct", pytest.param("haproxy", marks=requires("haproxy"))])
def test_example_page_misses_nothing_through_a_reload_and_an_outage(tmp_path, route):
    with ExitStack() as stack:
        origin = stack.enter_context(web_server(tmp_path))
        cluster = stack.enter_context(node_allowing(origin))
        port = cluster.processes["a"].http.port
        if route == "haproxy":
            port = stack.enter_context(haproxy(HAPROXY, cluster, tmp_path))
        (tmp_path / "seats.html").write_text(EXAMPLE.replace(EXAMPLE_NODE, f"127.0.0.1:{port}"))
        browser = stack.enter_context(open_browser(600, 300))
        client = stack.enter_context(cluster.connect(timeout_seconds=60))
        client.create_table("seats", resolution="atomic")
        guests = dict.fromkeys(("1A", "1B", "1C", "1D", "1E", "1F"), "free")

        def write(seat, guest):
            client.table("seats").set(seat, guest.encode())
            guests[seat] = guest

        def wait_for_the_page():
            expected = [f"{seat}: {guest}" for seat, guest in guests.items()]
            browser.wait_until(lambda: browser.texts("button") == expected, f"not {expected}")

        def click(seat):
            browser.run(f"document.querySelectorAll('button')[{[*guests].index(seat)}].click()")

        write("1A", "ben")
        browser.get(f"{origin}/seats.html")
        wait_for_the_page()

        click("1B")
        guests["1B"] = "ann"
        wait_for_the_page()

        # Somebody else takes a seat between the page's read and its write.
        browser.run(DELAY_NEXT_WRITE)
        click("1C")
        browser.wait_until(lambda: browser.run("return !!window.release"), "nothing was written")
        write("1C", "cleo")
        browser.run("window.release()")
        browser.wait_for_text("#notice", "1C has just been taken")
        wait_for_the_page()

        # The page does not read a known seat again, so only the feed can deliver these changes.
        browser.get(f"{origin}/")
        write("1D", "dave")
        browser.get(f"{origin}/seats.html")
        wait_for_the_page()

        browser.run(COUNT_RECONNECTIONS)
        cluster.kill("a")
        browser.wait_until(lambda: browser.run("return reconnections") >= 3, "the feed has ended")
        browser.get(f"{origin}/")
        browser.get(f"{origin}/seats.html")
        cluster.start_again("a")
        client = stack.enter_context(cluster.connect(timeout_seconds=60))
        write("1E", "eve")
        wait_for_the_page()

        # This time, the page stays open throughout.
        cluster.kill("a")
        cluster.start_again("a")
        client = stack.enter_context(cluster.connect(timeout_seconds=60))
        write("1F", "finn")
        wait_for_the_page()

        client.drop_table("seats")
        client.create_table("seats", resolution="atomic")
        guests = dict.fromkeys(guests, "free")
        write("1A", "gus")
        wait_for_the_page()


@requires("event-source-replacements")
@pytest.mark.parametrize("route", ["direct", pytest.param("haproxy", marks=requires("haproxy"))])
def test_replacements_for_event_source_miss_nothing_through_a_stop_and_a_crash(tmp_path, route):
    (tmp_path / "modules").symlink_to(NODE_MODULES)
    (tmp_path / "feeds.html").write_text(REPLACEMENTS)
    with ExitStack() as stack:
        origin = stack.enter_context(web_server(tmp_path))
        cluster = stack.enter_context(node_allowing(origin))
        port = cluster.processes["a"].http.port
        if route == "haproxy":
            port = stack.enter_context(haproxy(HAPROXY, cluster, tmp_path))
        browser = stack.enter_context(open_browser(600, 300))
        with cluster.connect(timeout_seconds=60) as client:
            client.create_table("seats", resolution="atomic")
            client.table("seats").set("earlier", b"")

        def wait_for(key):
            def has_arrived():
                seen = browser.run("return window.seen")
                return seen and all(key in keys for keys in seen.values())

            browser.wait_until(has_arrived, f"a reader has missed {key}")

        def write(*keys):
            with cluster.connect(timeout_seconds=60) as client:
                for key in keys:
                    client.table("seats").set(key, b"ann")
                    wait_for(key)

        browser.get(f"{origin}/feeds.html#http://127.0.0.1:{port}/tables/seats/changes")
        wait_for("position")
        write("1A", "1B")
        for row, end in enumerate(("stop", "kill"), 2):
            getattr(cluster.processes["a"], end)()
            cluster.start_again("a")
            write(f"{row}A", f"{row}B")
        assert browser.run("return faults") == []
        assert not any("earlier" in keys for keys in browser.run("return seen").values())


def test_page_gets_an_existing_value_at_once_and_the_manuals_loop_waits_for_changes(tmp_path):
    manual = (ROOT / "docs" / "reference" / "http.md").read_text()
    (watch,) = re.findall(r"async function watch.*?\n}\n", manual, re.DOTALL)
    with (
        web_server(tmp_path) as origin,
        node_allowing(origin) as cluster,
        cluster.connect(timeout_seconds=60) as client,
        open_browser(600, 300) as browser,
    ):
        table, url = client.table("default"), f"{cluster.http_url('a')}/tables/default/keys/job"
        table.set("job", b"begun")
        browser.get(origin)
        for _ in range(2):  # A request that waited would outlast the browser's limit for scripts.
            assert browser.driver.execute_async_script(FETCH, f"{url}?wait=300", {}) == "begun"

        def wait_for(*values):
            browser.wait_until(lambda: browser.run("return shown") == [*values], f"not {values}")

        browser.run(f"{watch} window.shown = []; watch('{url}', value => shown.push(value));")
        wait_for("begun")
        table.set("job", b"done")
        wait_for("begun", "done")
        table.delete("job")
        wait_for("begun", "done", None)


@pytest.mark.parametrize("origins", ["", "http://allowed.example"], ids=["default", "another"])
def test_stored_value_never_runs_and_a_foreign_page_can_only_show_images(tmp_path, origins):
    with (
        web_server(tmp_path) as foreign,
        node_allowing(origins) as cluster,
        cluster.connect(timeout_seconds=60) as client,
        open_browser(600, 300) as browser,
    ):
        table = f"{cluster.http_url('a')}/tables/default"
        for key, value, content_type in [
            ("page", b"<p>hello</p>" + SCRIPT, "text/html"),
            ("image", IMAGE % SCRIPT, "image/svg+xml"),
            ("xml", b'<html xmlns="http://www.w3.org/1999/xhtml">%b</html>' % SCRIPT, "text/xml"),
            ("script", b"document.documentElement.id = 'ran'", "text/javascript"),
            ("sound", two_seconds_of_sound(), "audio/wav"),
            ("disguised", SCRIPT, "audio/wav, text/html"),
            ("download", b"\x00\x01", "application/zip"),
        ]:
            client.table("default").put(key, value, content_type=content_type)
        run = browser.driver.execute_async_script

        for key in ("image", "xml", "disguised", "page"):
            browser.get(f"{table}/keys/{key}")
            assert browser.run("return document.documentElement.id") == ""
        assert browser.text("p") == "hello"
        browser.get(f"{table}/keys/sound")
        duration = "return document.querySelector('video').duration"
        browser.wait_until(lambda: browser.run(duration) == 2, "the sound cannot be played")
        downloads = tmp_path / "downloads"
        behavior = {"behavior": "allow", "downloadPath": str(downloads)}
        browser.driver.execute_cdp_cmd("Browser.setDownloadBehavior", behavior)
        browser.get(f"{table}/keys/download")
        wait_until(lambda: [*downloads.glob("download*")], "nothing was downloaded")

        for page in (cluster.http_url("a"), foreign):
            browser.get(page)
            assert run(LOAD_ELEMENT, "script", f"{table}/keys/script") == "blocked"
            assert run(LOAD_ELEMENT, "img", f"{table}/keys/image") == 7

        assert run(FETCH, f"{table}/keys/page", {}) == "blocked"
        assert run(FETCH, f"{table}/keys/new", {"method": "PUT", "body": "x"}) == "blocked"
        batch = json.dumps({"requests": [{"op": "put", "key": "new", "value": "x"}]})
        assert (
            run(FETCH, f"{table}/batch", {"method": "POST", "body": batch, "mode": "no-cors"}) == ""
        )
        assert not client.table("default").get("new").values

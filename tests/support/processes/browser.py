"""A headless Chromium for the tests of the admin page.

    with open_browser(1280, 900) as browser:
        browser.get(url)
        ...
        assert browser.console_messages() == []

The browser records its requests, its console messages and, optionally, the duration of its tasks.
It can connect only to 127.0.0.1, because it resolves no other host.
"""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

from selenium.common.exceptions import NoSuchElementException, StaleElementReferenceException
from selenium.webdriver import Chrome, ChromeOptions
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.webelement import WebElement

from tests.support.waiting import wait_until

RESULTS = Path(__file__).resolve().parents[3] / "test-results"
DRIVER = "/usr/bin/chromedriver"
TRACE_MARK = "kvorum admin page"
FLAGS = (
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)

# Returns the visible texts whose contrast with their background is too low. The formulas are those
# of WCAG 2.2. Transparent colors are first blended with the colors below them.
FIND_LOW_CONTRAST = """
function parseColor(color) {
  const [r, g, b, alpha = 1] = color.match(/[0-9.]+/g).map(Number);
  return [r, g, b, alpha];
}
function blend(top, below) {
  return top.slice(0, 3).map((channel, index) => channel * top[3] + below[index] * (1 - top[3]));
}
function luminance(color) {
  const linear = value => value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4;
  const [r, g, b] = color.map(channel => linear(channel / 255));
  return 0.2126 * r + 0.7152 * g + 0.0722 * b;
}
function backgroundOf(element) {
  if (!element) return [255, 255, 255];
  const own = parseColor(getComputedStyle(element).backgroundColor);
  return blend(own, backgroundOf(element.parentElement));
}

const problems = new Set();
for (const element of document.body.querySelectorAll("*")) {
  const hasText = [...element.childNodes].some(node => node.nodeType === 3 && node.data.trim());
  if (!hasText || !element.checkVisibility()) continue;
  if (element.matches("script, style, option, :disabled")) continue;
  const style = getComputedStyle(element);
  const background = backgroundOf(element);
  const color = parseColor(style.color);
  for (let ancestor = element; ancestor; ancestor = ancestor.parentElement) {
    color[3] *= Number(getComputedStyle(ancestor).opacity);
  }
  const luminances = [luminance(blend(color, background)), luminance(background)];
  const contrast = (Math.max(...luminances) + 0.05) / (Math.min(...luminances) + 0.05);
  const size = parseFloat(style.fontSize);
  const isLarge = size >= 24 || (size >= 18.66 && Number(style.fontWeight) >= 700);
  if (contrast < (isLarge ? 3 : 4.5)) {
    const text = element.textContent.trim().slice(0, 30);
    problems.add(`${element.tagName} ${element.className}: ${contrast.toFixed(2)} ${text}`);
  }
}
return [...problems];
"""

# Returns the median time, over nine runs, to lay out a table of 10,000 cells.
MEASURE_REFERENCE_LAYOUT = """
const times = [];
for (let attempt = 0; attempt < 9; attempt++) {
  const start = performance.now();
  const table = document.createElement("table");
  for (let row = 0; row < 1000; row++) {
    const cells = table.insertRow();
    for (let cell = 0; cell < 10; cell++) cells.insertCell().textContent = "0.0";
  }
  document.body.append(table);
  table.getBoundingClientRect();
  table.remove();
  times.push(performance.now() - start);
}
return times.sort((one, other) => one - other)[4];
"""


class Browser:
    """The operations that tests perform on a browser."""

    def __init__(self, driver: Chrome) -> None:
        self.driver = driver
        self._devtools_log: list[dict[str, Any]] = []
        self._console: list[str] = []

    def get(self, url: str) -> None:
        self.driver.get(url)

    def find(self, selector: str) -> WebElement:
        return self.driver.find_element(By.CSS_SELECTOR, selector)

    def find_all(self, selector: str) -> list[WebElement]:
        return self.driver.find_elements(By.CSS_SELECTOR, selector)

    def text(self, selector: str) -> str:
        return self.find(selector).text

    def texts(self, selector: str) -> list[str]:
        """Return the texts of all matching elements, read at one instant."""
        texts: list[str] = self.driver.execute_script(
            "return [...document.querySelectorAll(arguments[0])].map(match => match.textContent)",
            selector,
        )
        return texts

    def run(self, script: str) -> Any:
        return self.driver.execute_script(script)

    def wait_until(self, condition: Callable[[], object], failure: str) -> float:
        """Wait until the condition holds, and return the seconds that this took.

        On a timeout, the error includes the console and the page's text, which usually show why.
        """

        def holds() -> bool:
            try:
                return bool(condition())
            except (NoSuchElementException, StaleElementReferenceException):
                return False  # The page has not created the element yet, or has just replaced it.

        try:
            return wait_until(holds, failure)
        except AssertionError as error:
            error.add_note(f"Console: {self.console_messages()}")
            error.add_note(f"Page: {self.text('body')[:3000]}")
            raise

    def wait_for_text(self, selector: str, expected: str) -> float:
        """Wait until an element's text contains ``expected``, and return the seconds it took."""
        return self.wait_until(
            lambda: expected in self.text(selector), f"{selector} does not show {expected!r}"
        )

    def answer_dialog(self, value: str) -> str:
        """Wait for a modal dialog, press its button with this value, and return its text."""
        self.wait_until(lambda: self.find("dialog[open]"), "no dialog is open")
        dialog = self.find("dialog[open]")
        text = dialog.text
        dialog.find_element(By.CSS_SELECTOR, f"button[value={value}]").click()
        self.wait_until(lambda: dialog not in self.find_all("dialog"), "the dialog is still open")
        return text

    def save_screenshot(self, name: str) -> None:
        """Save an image of the whole page in ``test-results``."""
        RESULTS.mkdir(exist_ok=True)
        width = self.run("return window.innerWidth")
        height = self.run("return document.documentElement.scrollHeight")
        sizes = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", sizes)
        time.sleep(0.5)  # The page redraws its charts after a resize.
        assert self.driver.save_screenshot(str(RESULTS / f"{name}.png"))
        self.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})

    def low_contrast_texts(self) -> list[str]:
        """Return the texts that fail the contrast requirement of WCAG 2.2 (1.4.3, level AA)."""
        texts: list[str] = self.run(FIND_LOW_CONTRAST)
        return texts

    def console_messages(self) -> list[str]:
        """Return all console messages so far, including Content Security Policy violations.

        Messages from Chromium's internal pages are left out. They appear when the machine is busy.
        """
        self._console += [str(entry["message"]) for entry in self._new_log_entries("browser")]
        return [message for message in self._console if not message.startswith("chrome://")]

    def requested_hosts(self) -> set[str]:
        """Return every host to which the browser has sent a request."""
        urls = [
            urlsplit(message["params"]["request"]["url"])
            for message in self._devtools_messages()
            if message["method"] == "Network.requestWillBeSent"
        ]
        # Internal pages, such as the new tab page, do not come from the network.
        return {url.netloc for url in urls if url.scheme not in ("chrome", "data")}

    def longest_task_ms(self) -> float:
        """Return the CPU time of the longest task on the page's main thread so far.

        Wall time would mislead, because a busy machine can suspend a task for any length of time.
        """
        # The trace also covers Chromium's internal pages. The mark identifies this page's thread.
        self.run(f"performance.mark('{TRACE_MARK}')")

        def trace_events() -> list[dict[str, Any]]:
            messages = self._devtools_messages()
            return [
                item["params"] for item in messages if item["method"] == "Tracing.dataCollected"
            ]

        wait_until(
            lambda: any(event["name"] == TRACE_MARK for event in trace_events()),
            "the trace does not contain the mark",
        )
        events = trace_events()
        [thread] = {(event["pid"], event["tid"]) for event in events if event["name"] == TRACE_MARK}
        durations: list[float] = [
            event.get("tdur", 0) / 1000
            for event in events
            if event["name"].endswith("RunTask") and (event["pid"], event["tid"]) == thread
        ]
        assert len(durations) > 100, "the tasks of the page were not traced"
        return max(durations)

    def reference_layout_ms(self) -> float:
        """Return the time for a fixed amount of layout work, to scale limits to this machine."""
        return float(self.run(MEASURE_REFERENCE_LAYOUT))

    def _new_log_entries(self, kind: str) -> list[dict[str, Any]]:
        # Selenium has no type annotations for this method.
        entries: list[dict[str, Any]] = self.driver.get_log(kind)
        return entries

    def _devtools_messages(self) -> list[dict[str, Any]]:
        for entry in self._new_log_entries("performance"):
            self._devtools_log.append(json.loads(entry["message"])["message"])
        return self._devtools_log


@contextmanager
def open_browser(width: int, height: int, *, trace: bool = False) -> Iterator[Browser]:
    """Start a browser with a temporary profile. ``trace`` is needed for ``longest_task_ms``."""
    with TemporaryDirectory(prefix="kvorum-browser-", ignore_cleanup_errors=True) as profile:
        options = ChromeOptions()
        options.binary_location = "/usr/bin/chromium"
        for flag in (*FLAGS, f"--user-data-dir={profile}", f"--window-size={width},{height}"):
            options.add_argument(flag)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
        if trace:
            categories = "toplevel,blink.user_timing"
            options.add_experimental_option("perfLoggingPrefs", {"traceCategories": categories})
        driver = Chrome(options=options, service=Service(DRIVER))
        try:
            yield Browser(driver)
        finally:
            driver.quit()

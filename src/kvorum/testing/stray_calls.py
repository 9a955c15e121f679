"""Reports the DynamoDB calls that miss the node, in a run that uses the fixture.

The fixture relies on environment variables, which a suite may clear, and which a client that was
created earlier or has its own endpoint ignores. Such a run could pass without testing anything.
"""

from collections.abc import Generator, Iterable, Iterator
from typing import Any, Final
from urllib.parse import urlsplit

import pytest

from kvorum.dynamodb.check.strict.call_sites import CallSites
from kvorum.dynamodb.check.strict.call_stacks import CallStacks
from kvorum.testing.botocore_requests import intercept

ADVICE: Final = (
    "moto, another emulator or AWS has received these calls. To send them to kvorum's node, add "
    "--kvorum-dynamodb."
)


class StrayCalls:
    """A plugin that collects the lines whose calls go elsewhere."""

    def __init__(self, patch: pytest.MonkeyPatch, sites: CallSites) -> None:
        self.node_port: int | None = None  # None until the node has started.
        self._sites = sites
        self._stacks = CallStacks(patch)
        self._lines: set[str] = set()
        intercept(patch, self._on_request)

    @pytest.hookimpl(hookwrapper=True)  # pluggy before 1.2 supports only this style of wrapper.
    def pytest_runtest_makereport(self) -> Generator[None, Any, None]:
        """Attach the new lines to a report, with which they also reach xdist's controller."""
        report = (yield).get_result()
        if self._lines:
            lines, self._lines = self._lines, set()
            report.kvorum_stray_calls = sorted(lines)

    def _on_request(self, operation: str, request: Any) -> None:
        url = urlsplit(request.url)
        # Only the port is compared, because the node also responds to the name localhost.
        if url.port is None or url.port != self.node_port:
            line = self._sites.find(self._stacks.current()).line
            place = f"{line.caller} in {line.function}" if line else "Unknown line"
            self._lines.add(f"{place}: {operation} to {url.netloc}")


def summary(lines: Iterable[str]) -> Iterator[str]:
    yield from sorted(lines)
    yield ADVICE

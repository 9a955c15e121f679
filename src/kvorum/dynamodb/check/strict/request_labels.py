"""Adds the emulator's request headers to the calls of botocore, and of the SDKs built on it."""

from types import FrameType
from typing import Any
from urllib.parse import quote, urlsplit

import pytest

from kvorum.dynamodb.check.strict.accepted_findings import AcceptedFindings
from kvorum.dynamodb.check.strict.call_sites import CallSite, CallSites, Line
from kvorum.dynamodb.check.strict.call_stacks import CallStacks
from kvorum.dynamodb.emulator import request_headers
from kvorum.testing.botocore_requests import intercept


class RequestLabels:
    """Labels the requests to one node, from ``start`` until ``stop``.

    The patches stay in place until ``close``, because a test's own patches of the same methods can
    outlast ``stop``, and would then bring these back.
    """

    def __init__(self, endpoint_url: str, sites: CallSites, accepted: AcceptedFindings) -> None:
        self._port = urlsplit(endpoint_url).port
        self.sites = sites
        self.accepted = accepted
        self._patch = pytest.MonkeyPatch()
        self._stacks = CallStacks(self._patch)
        self.lines: dict[str, Line] = {}  # By the caller that explanations repeat.
        self.exempts_tests = False  # Whether strict mode spares the direct calls of tests.
        self.exempts_all = False  # Whether it spares all calls, as it does those of a fixture.
        # The number of each call of the program, by the activation of its outermost function.
        self._program_calls: dict[FrameType, int] = {}
        # The numbers of requests since the last ``stop``.
        self.exempt_requests = self.strict_requests = 0
        intercept(self._patch, self._on_request)

    @property
    def is_started(self) -> bool:
        return self._stacks.is_recording

    def start(self) -> None:
        self._stacks.start()

    def name_program_calls(self) -> None:
        """Until ``stop``, tell the node which requests belong to the same call of the program."""
        self._stacks.keeps_activations = True

    def stop(self) -> None:
        self._stacks.stop()
        self._program_calls.clear()
        self.exempts_tests = False
        self.exempt_requests = self.strict_requests = 0

    def close(self) -> None:
        self.stop()
        self._patch.undo()

    def current_site(self) -> CallSite:
        return self.sites.find(self._stacks.current())

    def _on_request(self, operation: str, request: Any) -> None:
        # Only the port is compared, because the node also responds to the name localhost.
        if self.is_started and urlsplit(request.url).port == self._port:
            request.headers.update(self._headers())

    def _headers(self) -> dict[str, str]:
        site, headers = self.current_site(), {}
        if site.line is not None:
            self.lines[site.line.caller] = site.line
            headers[request_headers.CALLER] = quote(site.line.caller, "/:", errors="replace")
        if self.exempts_all or (site.is_test and self.exempts_tests):
            self.exempt_requests += 1
            return headers | {request_headers.WITHOUT: request_headers.ALL}
        self.strict_requests += 1
        if activations := [activation for _, activation in site.frames if activation]:
            number = self._program_calls.setdefault(activations[-1], len(self._program_calls))
            headers[request_headers.PROGRAM_CALL] = str(number)
        if accepted := self.accepted.behaviors(site.callers):
            headers[request_headers.WITHOUT] = ",".join(sorted(accepted))
        return headers

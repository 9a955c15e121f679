"""Adds the emulator's request headers to the calls of botocore, and of the SDKs built on it."""

from collections.abc import Callable
from typing import Any
from urllib.parse import quote, urlsplit

import pytest

from kvorum.emulator import request_headers
from kvorum.testing.strict.accepted_findings import AcceptedFindings
from kvorum.testing.strict.call_sites import CallSites, Line
from kvorum.testing.strict.call_stacks import CallStacks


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
        # The numbers of requests since the last ``stop``.
        self.exempt_requests = self.strict_requests = 0
        try:
            from botocore.awsrequest import AWSRequest
        except ImportError:
            return  # The suite uses another SDK, whose calls are explained without a line.
        self._patch.setattr(AWSRequest, "prepare", self._labeling(AWSRequest.prepare))

    @property
    def is_started(self) -> bool:
        return self._stacks.is_recording

    def start(self) -> None:
        self._stacks.start()

    def stop(self) -> None:
        self._stacks.is_recording = self.exempts_tests = False
        self.exempt_requests = self.strict_requests = 0

    def close(self) -> None:
        self.stop()
        self._patch.undo()

    def _labeling(self, prepare: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Wrap the last step before a request is sent, which all existing clients go through."""

        def prepare_with_labels(request: Any) -> Any:
            prepared = prepare(request)
            # Only the port is compared, because the node also responds to the name localhost.
            is_for_node = self.is_started and urlsplit(prepared.url).port == self._port
            if is_for_node and "X-Amz-Target" in prepared.headers:
                prepared.headers.update(self._headers())
            return prepared

        return prepare_with_labels

    def _headers(self) -> dict[str, str]:
        site, headers = self.sites.find(self._stacks.current()), {}
        if site.line is not None:
            self.lines[site.line.caller] = site.line
            headers[request_headers.CALLER] = quote(site.line.caller, "/:", errors="replace")
        if site.is_test and self.exempts_tests:
            self.exempt_requests += 1
            return headers | {request_headers.WITHOUT: request_headers.ALL}
        self.strict_requests += 1
        if accepted := self.accepted.behaviors(site.callers):
            headers[request_headers.WITHOUT] = ",".join(sorted(accepted))
        return headers

"""Applies ``table_mistakes.py`` to the tables that tests and fixtures create under pytest."""

from typing import Any

import pytest

from kvorum.dynamodb.check.strict.call_sites import CallSites
from kvorum.dynamodb.check.strict.call_stacks import CallStacks
from kvorum.dynamodb.check.table_mistakes import TableMistake, corrected
from kvorum.testing.botocore_requests import intercept


class LenientTables:
    """The hooks of the process that runs the tests."""

    def __init__(self, patch: pytest.MonkeyPatch, sites: CallSites) -> None:
        self._sites = sites
        self._stacks = CallStacks(patch)
        self._unreported: list[TableMistake] = []
        intercept(patch, self._on_request)

    def _on_request(self, operation: str, request: Any) -> None:
        # The same mistake in the program would fail in AWS, so the node must refuse it.
        if operation == "CreateTable" and not self._sites.find(self._stacks.current()).frames:
            request.body, mistakes = corrected(request.body)
            request.headers["Content-Length"] = str(len(request.body))
            self._unreported += mistakes

    @pytest.hookimpl(tryfirst=True)  # pytest-xdist sends the report to its controller in this hook.
    def pytest_runtest_logreport(self, report: Any) -> None:
        if self._unreported:
            report.kvorum_table_mistakes, self._unreported = self._unreported, []

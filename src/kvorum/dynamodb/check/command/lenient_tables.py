"""Applies ``check/table_mistakes.py`` to the tables that the tests of a command create.

A run and a check must accept the same tables, because users compare their results.
"""

from pathlib import Path

import msgspec

from kvorum.dynamodb.check.command.calls import call_of
from kvorum.dynamodb.check.command.forwarding import Request
from kvorum.dynamodb.check.repeated.table_mistakes import TableMistake, corrected


class LenientTables:
    """``correct`` may be called from any thread."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.mistakes: list[TableMistake] = []

    def correct(self, request: Request) -> Request:
        if request.operation != "CreateTable":
            return request
        try:
            call = call_of(request, {}, self._root)
        except msgspec.DecodeError:
            return request  # The header with the lines is not that of the preload.
        # A call without a line may be a test's own. The program's mistakes must fail as in AWS.
        if call.lines and not call.is_exempt:
            return request
        body, mistakes = corrected(request.body)
        self.mistakes.extend(mistakes)
        return request._replace(body=body)

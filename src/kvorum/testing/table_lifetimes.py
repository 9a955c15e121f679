"""Decides when the tables of an unchanged suite are deleted, for ``pytest --kvorum-dynamodb``.

A table that was created under moto's mock lasts until that mock ends, as it would in moto. Any
other table lasts as long as the test or fixture that created it, or else for the whole run.
"""

import inspect
import json
import sys
import threading
from collections.abc import Collection
from typing import Any

import pytest

from kvorum.testing.botocore_requests import intercept
from kvorum.testing.dynamodb import DynamoDB


def _is_moto_active() -> bool:
    stubber = getattr(sys.modules.get("moto.core.models"), "botocore_stubber", None)
    return bool(getattr(stubber, "enabled", False))


class TableLifetimes:
    """Follows the tables that moto would have held."""

    def __init__(self, patch: pytest.MonkeyPatch, node: DynamoDB) -> None:
        self._patch = patch
        self._node = node
        self._of_moto: set[str] = set()
        # The tables whose mock has ended. They are deleted before the next request, so that a test
        # which ends with its mock needs only one reset.
        self._expired: set[str] = set()
        self._lock = threading.Lock()
        self._follows_resets = False
        self._has_seen_request = False  # Since the last reset.
        intercept(patch, self._on_request)

    def existing(self) -> set[str]:
        """Return the names of the tables that are still in use."""
        self._delete_expired()
        return {*self._node.table_names()}

    def end_test(self, before: set[str], may_outlive_test: bool) -> None:
        """Reset the node, but keep the tables ``before`` the test, and those of an active mock."""
        self._expire_unless_mocked()
        # A reset takes longer than many of the tests that do not use DynamoDB at all.
        if may_outlive_test and not self._has_seen_request and self.existing() == before:
            return
        self._has_seen_request = False
        keep = (before | self._of_moto if may_outlive_test else before) - self._expired
        self._of_moto &= keep
        self._expired.clear()
        self._node.reset(keep=keep)

    def end_fixture(self, created: Collection[str], may_outlive_fixture: bool) -> None:
        """Delete the tables of a fixture with a wider scope than a test."""
        self._expire_unless_mocked()
        self._expired |= {*created} - self._of_moto if may_outlive_fixture else {*created}
        self._of_moto -= self._expired
        self._delete_expired()

    def _on_request(self, operation: str, request: Any) -> None:
        self._has_seen_request = True
        self._delete_expired()
        if operation == "CreateTable" and _is_moto_active():
            self._of_moto.add(json.loads(request.body).get("TableName", ""))
            self._follow_resets()

    def _follow_resets(self) -> None:
        """Notice when moto forgets its data within a test, which is possible since moto 5."""
        backends: Any = getattr(sys.modules.get("moto.core.base_backend"), "BackendDict", None)
        reset = inspect.getattr_static(backends, "reset", None)
        if self._follows_resets or not isinstance(reset, classmethod):
            return
        self._follows_resets = True

        def reset_with_tables(owner: type) -> None:
            reset.__func__(owner)
            self._expire()

        self._patch.setattr(backends, "reset", classmethod(reset_with_tables))

    def _expire_unless_mocked(self) -> None:
        if not _is_moto_active():
            self._expire()

    def _expire(self) -> None:
        self._expired |= self._of_moto - self._node.kept_tables
        self._of_moto -= self._expired

    def _delete_expired(self) -> None:
        with self._lock:
            if self._expired:
                self._node.delete_tables(*self._expired)
                self._expired.clear()

"""The HTTP routes under ``/kvorum/``, with which tests control the emulator.

Each route runs like a DynamoDB operation, and reports its errors in the same form.
"""

from collections.abc import Collection
from typing import TypeVar

import msgspec

from kvorum.dynamodb.emulator import reset
from kvorum.dynamodb.emulator.behaviors import Behavior, behaviors_without
from kvorum.dynamodb.emulator.fault_rules import FaultRule, checked_rule
from kvorum.dynamodb.emulator.records import all_tables
from kvorum.dynamodb.emulator.routes import Emulator
from kvorum.dynamodb.emulator.strict.late_expiry import delete_expired
from kvorum.dynamodb.emulator.trial import Result, Selection, Trial
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import invalid
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps

T = TypeVar("T")


class _Strictness(msgspec.Struct, forbid_unknown_fields=True):
    enabled: bool = True
    without: list[str] = []


class _TrialStart(msgspec.Struct, forbid_unknown_fields=True):
    selection: Selection
    without: list[str] = []


class _Deletion(msgspec.Struct, forbid_unknown_fields=True):
    tables: list[str]


class _Reset(msgspec.Struct, forbid_unknown_fields=True):
    keep: list[str] = []


class _Empty(msgspec.Struct, forbid_unknown_fields=True):
    tables: list[str] | None = None  # None stands for all tables.


class Control:
    """The routes."""

    def __init__(
        self,
        emulator: Emulator,
        address: str,
        behaviors: frozenset[Behavior],
        operations: Collection[str],
    ) -> None:
        """``address`` is the native one, and a reset returns to ``behaviors``."""
        self._emulator = emulator
        self._address = address
        self._initial_behaviors = behaviors
        self._operations = operations
        self.routes: dict[str, Operation] = {
            "GET /kvorum/strict": self._get_strict,
            "PUT /kvorum/strict": self._set_strict,
            "POST /kvorum/settle": self._settle,
            "POST /kvorum/expire": self._expire,
            "GET /kvorum/faults": self._get_faults,
            "POST /kvorum/faults": self._add_fault,
            "DELETE /kvorum/faults": self._clear_faults,
            "GET /kvorum/explanations": self._get_explanations,
            "GET /kvorum/tables": self._get_tables,
            "DELETE /kvorum/tables": self._delete_tables,
            "PUT /kvorum/trial": self._start_trial,
            "DELETE /kvorum/trial": self._end_trial,
            "POST /kvorum/checkpoint": self._checkpoint,
            "POST /kvorum/rollback": self._roll_back,
            "POST /kvorum/empty": self._empty,
            "POST /kvorum/reset": self._reset,
        }

    def start(self, call: ApiCall) -> Steps[bytes]:
        """Switch on the initial behaviors."""
        yield from self._emulator.strict.configure(call, self._initial_behaviors)
        return b"{}"

    def stop(self, call: ApiCall) -> Steps[bytes]:
        """Switch off all behaviors."""
        yield from self._emulator.strict.configure(call, frozenset())
        return b"{}"

    def unknown_route(self, call: ApiCall) -> Steps[bytes]:
        yield from ()
        raise invalid(f"There is no such route. Use one of {', '.join(self.routes)}")

    def _get_strict(self, call: ApiCall) -> Steps[bytes]:
        yield from ()
        return encode({"behaviors": sorted(self._emulator.strict.behaviors)})

    def _set_strict(self, call: ApiCall) -> Steps[bytes]:
        request = _decode(call, _Strictness)
        behaviors = _behaviors_without(request.without)
        call.outlive_connection()
        yield from self._emulator.strict.configure(
            call, behaviors if request.enabled else frozenset()
        )
        return (yield from self._get_strict(call))

    def _start_trial(self, call: ApiCall) -> Steps[bytes]:
        request = _decode(call, _TrialStart)
        behaviors = _behaviors_without(request.without)
        call.outlive_connection()
        yield from self._emulator.strict.configure(call, behaviors, Trial(request.selection))
        return b"{}"

    def _end_trial(self, call: ApiCall) -> Steps[bytes]:
        """Switch strict mode off. The result is empty if the test has configured it itself."""
        trial = self._emulator.strict.trial
        call.outlive_connection()
        yield from self.stop(call)
        return encode(trial.result() if trial else Result())

    def _checkpoint(self, call: ApiCall) -> Steps[bytes]:
        yield from self._emulator.undo_log.checkpoint(call)
        return b"{}"

    def _roll_back(self, call: ApiCall) -> Steps[bytes]:
        call.outlive_connection()
        yield from self._emulator.undo_log.roll_back(call)
        return b"{}"

    def _settle(self, call: ApiCall) -> Steps[bytes]:
        yield from ()
        self._emulator.strict.settle()
        return b"{}"

    def _expire(self, call: ApiCall) -> Steps[bytes]:
        deleted = yield from delete_expired(call, (yield from all_tables(call)))
        self._emulator.strict.settle()
        return encode({"deleted": deleted})

    def _get_faults(self, call: ApiCall) -> Steps[bytes]:
        yield from ()
        return encode({"faults": self._emulator.faults.rules})

    def _add_fault(self, call: ApiCall) -> Steps[bytes]:
        self._emulator.faults.rules.append(checked_rule(_decode(call, FaultRule), self._operations))
        return (yield from self._get_faults(call))

    def _clear_faults(self, call: ApiCall) -> Steps[bytes]:
        self._emulator.faults.clear()
        return (yield from self._get_faults(call))

    def _get_explanations(self, call: ApiCall) -> Steps[bytes]:
        yield from ()
        return encode({"explanations": self._emulator.explanations.recent()})

    def _get_tables(self, call: ApiCall) -> Steps[bytes]:
        """List the tables. Unlike ListTables, this is never affected by a fault rule."""
        return encode({"tables": [record.name for record in (yield from all_tables(call))]})

    def _delete_tables(self, call: ApiCall) -> Steps[bytes]:
        names = _decode(call, _Deletion).tables
        call.outlive_connection()
        yield from reset.delete_tables(call, self._emulator.settings, names)
        return b"{}"

    def _empty(self, call: ApiCall) -> Steps[bytes]:
        names = _decode(call, _Empty).tables
        if names is None:
            names = [record.name for record in (yield from all_tables(call))]
        for name in names:
            yield from reset.delete_items(call, name)
        return (yield from self._settle(call))

    def _reset(self, call: ApiCall) -> Steps[bytes]:
        emulator, keep = self._emulator, _decode(call, _Reset).keep
        call.outlive_connection()
        emulator.faults.clear()
        emulator.undo_log.clear()
        emulator.orders.clear()
        yield from reset.delete_data(call, self._address, emulator.settings, keep)
        emulator.explanations.clear()
        return (yield from self.start(call))


def _behaviors_without(names: list[str]) -> frozenset[Behavior]:
    try:
        return behaviors_without(names)
    except ValueError as error:
        raise invalid(str(error)) from None


def _decode(call: ApiCall, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(call.body or b"{}", type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise invalid(f"The request is invalid: {error}") from None

"""Reports who changes what, from where and with what outcome. ``server/audit_log.py`` stores it.

A change has two events with the same number: ``change_asked`` before it starts, and
``change_ended``. Neither contains a secret or stored data. Keys and values are always ``bytes`` in
a request, so such fields are left out, and an outcome has only the code of its error.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from kvorum.errors import REFUSALS
from kvorum.model.rate_limits import USER_LIMITS
from kvorum.model.table_owners import restored_table
from kvorum.model.users import AccessLevel, Caller
from kvorum.protocol.environment import ClientChannel, Environment
from kvorum.wire.client_frames import REQUEST_NUMBER_OFFSET, failure_code, unpack_request_number
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import CONTROL, GET_OK, LENGTH_BYTES, PUT_OK, REFUSED, UNKNOWN
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.backup import RESTORE, UNDO, CopyQuery, HashesQuery, RestoreQuery
from kvorum.wire.messages.backup_log import FramesQuery, LogQuery
from kvorum.wire.messages.stale_copies import AsideQuery

ARGUMENT_BYTES_MAX: Final = 16_384
# The requests that transfer whole tables. There are many, so a connection's first one is reported.
# A restore and an undo also use ordinary puts, so they announce themselves
# (``backup/restoring/purpose.py``).
BULK_ACCESS: Final[dict[type, str]] = {
    HashesQuery: "backup",
    CopyQuery: "backup",
    LogQuery: "continuous backup",
    FramesQuery: "continuous backup",
    RestoreQuery: RESTORE,
    AsideQuery: "stale copies",
}
# The sort key of a dead letter, or of the record that registers a trigger (``triggers/state/``).
TRIGGER_RECORD: Final = re.compile(rb"([A-Za-z0-9_.-]+)(#registered)?/")
_LEVELS: Final = {level.value: level.name.lower() for level in AccessLevel}


def identity_of(caller: Caller) -> dict[str, Any]:
    return {"user": caller.user, "key_number": caller.serial, "peer": caller.peer}


def arguments_of(message: msgspec.Struct) -> dict[str, Any]:
    """Return the fields that a control request specifies. Lists of records become counts."""
    arguments: dict[str, Any] = {}
    for field in msgspec.structs.fields(message):
        name, value = field.name, getattr(message, field.name)
        if name in ("request", "name", "what") or value in (field.default, [], {}):
            continue
        if name in ("rights", "limits"):
            arguments[name] = {
                scope: amount if scope in USER_LIMITS else _LEVELS.get(amount, amount)
                for scope, amount in value
            }
        elif isinstance(value, list) and not isinstance(value[0], str):
            arguments[name] = len(value)
        elif not isinstance(value, bytes):
            arguments[name] = value
    return arguments


class AuditedChange:
    """A change that has been reported, and whose outcome is reported once."""

    def __init__(self, env: Environment, fields: dict[str, Any]) -> None:
        self._env = env
        self._fields = fields
        self._has_ended = False

    def end(self, outcome: str, error: str = "") -> None:
        """Report the outcome, which is "ok", "refused" or "unknown"."""
        if not self._has_ended:
            self._has_ended = True
            self._env.report("change_ended", **self._fields, outcome=outcome, error=error)

    def on_response(self, response: Any) -> None:
        """Report the outcome, given the node's control message or the payload of another frame."""
        if isinstance(response, ControlRefused):
            self.end("refused", REFUSALS.get(response.code, ""))
        elif isinstance(response, bytes) and response[0] == REFUSED:
            self.end("refused", REFUSALS.get(failure_code(response), ""))
        else:
            self.end("unknown" if isinstance(response, bytes) and response[0] == UNKNOWN else "ok")

    def on_disconnect(self) -> None:
        self.end("unknown", "disconnected")


class Audit:
    """Reports the changes that one node's clients request."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._last_number = 0
        # The changes that await their response on the native port, by connection and request.
        self.pending: dict[ClientChannel, dict[int, AuditedChange]] = {}
        self._bulk_access: dict[ClientChannel, dict[tuple[str, str], None]] = {}

    def begin(
        self, caller: Caller, what: str, subject: str, arguments: Mapping[str, Any]
    ) -> AuditedChange:
        self._last_number += 1
        fields = identity_of(caller) | {"what": what, "subject": subject}
        fields["change"] = self._last_number
        bounded = {name: _bounded(value) for name, value in arguments.items()}
        self._env.report("change_asked", **fields, arguments=bounded)
        return AuditedChange(self._env, fields)

    def await_response(self, client: ClientChannel, number: int, change: AuditedChange) -> None:
        self.pending.setdefault(client, {})[number] = change

    def on_bulk_request(
        self, client: ClientChannel, caller: Caller, message: Any, table: str
    ) -> None:
        """Report a request in ``BULK_ACCESS``, by its stated purpose if it has one."""
        if isinstance(message, HashesQuery) and message.purpose in (RESTORE, UNDO):
            for name, source in message.tables.items():
                self.on_bulk_access(client, caller, message.purpose, name, source=source)
        # An undo asks the running backup service to save, which transfers nothing.
        elif not (
            isinstance(message, LogQuery) and message.wants_save and not message.lease_seconds
        ):
            self.on_bulk_access(client, caller, BULK_ACCESS[type(message)], table)

    def on_bulk_access(
        self, client: ClientChannel, caller: Caller, what: str, table: str, **detail: str
    ) -> None:
        reported = self._bulk_access.setdefault(client, {})
        table = restored_table(table) or table
        if (what, table) not in reported:
            reported[what, table] = None
            fields = identity_of(caller) | detail
            self._env.report("bulk_access", **fields, what=what, subject=table)

    def on_responses(self, client: ClientChannel, frames: list[bytes]) -> None:
        """End the changes to which a connection in ``pending`` is sending the responses."""
        changes = self.pending[client]
        for frame in filter(None, frames):
            response: Any = frame[LENGTH_BYTES:]
            if response[0] == CONTROL:
                response = decode_control(response)
                number = getattr(response, "request", 0)
            elif response[0] in (GET_OK, PUT_OK, REFUSED, UNKNOWN):
                number = unpack_request_number(response, REQUEST_NUMBER_OFFSET)[0]
            else:
                continue  # A frame of the handshake has no request number.
            if number in changes:
                changes.pop(number).on_response(response)
        if not changes:
            del self.pending[client]

    def on_closed(self, client: ClientChannel) -> None:
        self._bulk_access.pop(client, None)
        for change in self.pending.pop(client, {}).values():
            change.on_disconnect()


def _bounded(value: Any) -> Any:
    text = msgspec.json.encode(value)
    if len(text) <= ARGUMENT_BYTES_MAX:
        return value
    return text[:ARGUMENT_BYTES_MAX].decode(errors="ignore") + "..."

"""Changes the settings of a table, without losing a concurrent change on another node.

A table's basic settings share one version, so of two concurrent versions only the higher one
remains, even if they change different settings. The node that made the higher one reports it when
it confirms the lower one. The request that has lost is then applied again, on top of the winner.

Only reported versions count, and not those that arrive later. A later version may be a deliberate
change of the same setting, and two requests would then undo each other again and again.
"""

from functools import partial

from msgspec.structs import replace

from kvorum.errors import QUORUM_NOT_MET, Refused
from kvorum.model.tables import TableSettings, difference
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables import table_rules
from kvorum.protocol.tables.table_service import Tables
from kvorum.wire.client_frames import unknown_frame
from kvorum.wire.codec import encode
from kvorum.wire.messages import TableSet


def set_table(shared: SharedState, tables: Tables, client: ClientChannel, update: TableSet) -> None:
    """Handle a client's request. Raises ``Refused``."""
    _Update(shared, tables, client, update).apply()


class _Update:
    """Serves one ``TableSet``."""

    def __init__(
        self, shared: SharedState, tables: Tables, client: ClientChannel, update: TableSet
    ) -> None:
        self._shared = shared
        self._tables = tables
        self._client = client
        self._update = update
        self._deadline = shared.env.now + shared.config.request_timeout_ms * 1000

    def apply(self) -> None:
        """Validate and store the new settings and rate limits, and send them to all members."""
        shared, tables, update = self._shared, self._tables, self._update
        table = table_rules.after_set(shared, update, tables.next_version)
        limits = tables.new_limits(table.id, update.limits)
        table_rules.check_settings(shared, table)
        tables.check_writable()
        current, changed = shared.registry.by_id(table.id), [table]
        if limits and current is not None and current == replace(table, version=current.version):
            # Only the rate limits change, so do not create a new version of the table's settings. A
            # new version could overwrite other clients' concurrent changes to the settings.
            table, changed = current, []
        else:
            tables.adopt(table)
        tables.learn([], limits)
        conclude = partial(self._conclude, table)
        tables.changes.replicate_settings(self._client, changed, limits, conclude)

    def _conclude(
        self, table: TableSettings, rivals: list[TableSettings], unreached: list[int]
    ) -> None:
        client, request, tables = self._client, self._update.request, self._tables
        if not self._has_lost(table, rivals):
            client.answer(encode(tables.described(client, request, [table], unreached)))
        elif self._shared.env.now < self._deadline:
            tables.changes.resume(client, request, self._apply_again)
        else:
            client.answer(self._unknown_outcome("the request has timed out"))

    def _apply_again(self) -> None:
        try:
            self.apply()
        except Refused as error:
            # A refusal promises that nothing was changed, but a part of the first attempt, such as
            # a rate limit, may remain.
            self._client.send(self._unknown_outcome(str(error)))

    def _unknown_outcome(self, reason: str) -> bytes:
        text = (
            f"a concurrent change of table {self._update.name} has overwritten this change, which "
            f"could not be applied again: {reason}. Check the table's settings"
        )
        return unknown_frame(self._update.request, text, QUORUM_NOT_MET)

    def _has_lost(self, table: TableSettings, rivals: list[TableSettings]) -> bool:
        """Return whether a concurrent version has replaced a requested setting."""
        update = self._update

        def lacks_change(other: TableSettings) -> bool:
            lacks_name = bool(update.new_name) and other.name != update.new_name
            return lacks_name or bool(difference(other, table, update.options))

        current = self._shared.registry.live(table.id)
        if current is None or not lacks_change(current):
            return False
        return any(lacks_change(rival) for rival in rivals if rival.id == table.id)

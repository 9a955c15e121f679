"""The base of the sources that read a log, which does not exclude other readers by itself.

Such a trigger has a lease, whose payload is the position. A former holder cannot overwrite it.
"""

from abc import abstractmethod
from typing import Any, Final

from kvorum.base.overrides import override
from kvorum.client.arguments import Codec
from kvorum.client.locks.lease import Lease
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError, UnknownTable
from kvorum.model.tables import DEAD_LETTERS, LEASES
from kvorum.model.trigger_state import state_key
from kvorum.triggers.log import logger
from kvorum.triggers.source_table import SourceTable, find_table
from kvorum.triggers.sources.source import LEASE_TTL_US, WAIT_US, Source, Start
from kvorum.triggers.state.migration import PositionMigration
from kvorum.triggers.state.records import LegacyLetterRecords, StateRecords, sort_key_of
from kvorum.triggers.state_tables import prepare_table

SAVE_INTERVAL_US: Final = 1_000_000  # The time between saves while changes are being handled.


class LeasedSource(Source):
    """Holds the lease, and has its subclass load and save the position at the right moments."""

    def __init__(
        self, client: Client, table: SourceTable, name: str, codec: Codec[Any], start: Start
    ) -> None:
        super().__init__(client, table, name, codec)
        self._start = start
        self._lease: Lease | None = None
        self._migration = PositionMigration(client, table, name, LEASE_TTL_US)
        self._has_position = False

    @abstractmethod
    def _begin(self, at_latest: bool) -> None:
        """Start as a new trigger: with what is stored already, or past the latest change."""

    @abstractmethod
    def _resume(self) -> None:
        """Go to the position in the lease."""

    @abstractmethod
    def _save(self) -> None:
        """Write the position into the lease."""

    @abstractmethod
    def _copy_legacy_position(self, payload: bytes) -> None:
        """Write the position of format 1 into the lease. ``payload`` is that of the old lease."""

    @override
    def prepare(self) -> None:
        prepare_table(self.client, LEASES, "its position")

    @override
    def acquire(self, description: str) -> bool:
        if self._lease is None:
            self._lease = Lease(
                self.client.runtime,
                LEASES,
                state_key(self.source_table.id),
                LEASE_TTL_US,
                sort_key=sort_key_of(self.name),
                description=description,
            )
        if not self._lease.token and not self._lease.acquire(WAIT_US):
            return False
        self._check_not_dropped()
        anew, at_latest = self._start
        # A position that is about to be discarded may be invalid.
        if not self._migration.run(
            WAIT_US, (lambda _: None) if anew else self._copy_legacy_position
        ):
            return False
        if self._lease.payload and not anew:
            self._resume()
        else:
            self._begin(at_latest)
            self._save()
            # Regaining the lease must not start over again.
            self._start = self._start._replace(anew=False)
        self._has_position = True
        return True

    def _check_not_dropped(self) -> None:
        """A lease that was deleted with its trigger or its table must not look like a new one."""
        client, table = self.client, self.source_table
        table.check_id(find_table(client, table.name).id)
        if not (
            StateRecords(client, DEAD_LETTERS, table.id, self.name).is_registered()
            or LegacyLetterRecords(client, table.name, self.name).is_registered()
        ):
            raise UnknownTable(f"the trigger {self.name!r} of table {table.name!r} was dropped")

    @property
    def lease(self) -> Lease:
        assert self._lease is not None
        return self._lease

    @property
    @override
    def active_process(self) -> str:
        return self._migration.lease.other_holder or self.lease.other_holder

    @override
    def check(self) -> None:
        self.lease.check()

    @override
    def release(self) -> None:
        if self._lease is None:
            return
        try:
            if self._has_position:
                self._save()
        except KvorumError as error:
            logger.warning(
                "cannot save the position, so the last changes may be delivered again: %s", error
            )
        finally:
            self._migration.lease.release()
            self._lease.release()
            self._lease, self._has_position = None, False
            self._migration = PositionMigration(
                self.client, self.source_table, self.name, LEASE_TTL_US
            )

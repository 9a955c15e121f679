"""Runs the continuous backup service on a simulated cluster, in virtual time."""

from contextlib import closing
from datetime import UTC, datetime, timedelta

from kvorum.backup.continuous.events import ServiceEvents
from kvorum.backup.continuous.service import ContinuousBackup
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.formats.manifest import table_ids_named
from kvorum.backup.restoring.state import BackupState
from kvorum.model.records.merge import visible_values

START = datetime(2026, 1, 1, tzinfo=UTC)
SECOND = timedelta(seconds=1)


class SteppedService(ServiceEvents):
    """A service that runs only while a test calls ``run`` or ``mark``. Use it with ``closing``."""

    def __init__(self, cluster, location, **options):
        self.cluster, self.location, self.options = cluster, location, options
        self.clock_offset = timedelta()
        self.failures, self.losses = [], []
        self.client = cluster.client()
        self.start()

    def start(self):
        self.service = ContinuousBackup(
            self.client, self.location, now=self.now, events=self, **self.options
        )

    def close(self):
        """End the service as ``kill -9`` does."""
        self.service.close()

    def on_failure(self, error):
        self.failures.append(error)

    def on_data_loss(self, loss):
        self.losses.append(loss.span.verdict.nodes)

    def now(self):
        return START + timedelta(microseconds=self.client.runtime.now()) + self.clock_offset

    def run(self, polls):
        for _ in range(polls):
            self.service.step()

    def mark(self):
        """Run until a time after all earlier writes has been reported, and return that time."""
        earliest = self.now() + 2 * SECOND
        for _ in range(200):
            self.service.step()
            if (reported := self.service.reported) and earliest < reported <= self.now():
                return reported
        raise AssertionError(f"no restore point: {self.timeline().gaps()}, {self.failures}")

    def timeline(self):
        return Timeline(self.location)

    def values_at(self, time, table="default", **options):
        """Return the sorted values of each key that a restore of a table to ``time`` has."""
        point = self.timeline().point_at(time, self.now(), [table], **options)
        with closing(BackupState.at_point(self.location, point)) as state:
            return values_in(state, table)


def values_in(state, table="default"):
    values = {
        row.partition_key.decode(): sorted(
            value.data for value in visible_values(row.record, 0) if not value.tombstone
        )
        for row in state.rows(table_ids_named(state.manifest.tables, table))
    }
    assert not state.damaged
    return {key: found for key, found in values.items() if found}

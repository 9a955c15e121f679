"""Stretches a real continuous backup of a few seconds into a history of many days.

The base is real. The log is made by the service's own builder, from polls with random delays. Its
ordinary writes are random records of the base, and the real log's writes come just before its end.
"""

from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from random import Random
from typing import Final

from msgspec.structs import replace

from kvorum.backup.continuous.follower import Poll
from kvorum.backup.continuous.log_builder import LogBuilder, PackedFile
from kvorum.backup.continuous.log_file import Batch, Row, Verdict, log_name, unpack_log_file
from kvorum.backup.continuous.merged_file import merged_name, pack_merged_file
from kvorum.backup.continuous.periods import microseconds_of, time_of
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.formats.manifest import pack_manifest, read_manifest
from kvorum.backup.repository import Backup
from kvorum.model.cluster.topology import Topology

SECOND_US: Final = 1_000_000
POINTS_PER_FILE: Final = 8
FILES_PER_HOUR: Final = 450
INCIDENT_POINTS: Final = 6  # How long before the end the real writes are placed.


class SyntheticHistory:
    """Makes the objects of a bucket from the folder of a stopped service."""

    def __init__(self, folder: Path, topology: Topology) -> None:
        timeline = Timeline(folder)
        point, catalog = timeline.last_point(), timeline.latest_catalog()
        assert point is not None
        assert catalog is not None
        self.base = folder / point.base.name
        self.manifest = read_manifest(self.base)
        self._base_id = point.base
        self._checkpoint = timeline.files.header(timeline.last_file).checkpoint
        batches = timeline.files.batches(point.base.first_file, timeline.last_file)
        self._incident = [row for batch in batches for row in batch.records]
        self._poll = Poll(0, 0, 0, topology, catalog, {}, False, {}, {}, {})
        self._end_us = microseconds_of(point.ended)
        self._random = Random(0)
        # The period that surrounds the real writes.
        self.since = time_of(self._end_us - (INCIDENT_POINTS + 2) * SECOND_US).isoformat()
        self.until = time_of(self._end_us - (INCIDENT_POINTS - 2) * SECOND_US).isoformat()

    def base_objects(self, first_file: int = 1) -> dict[str, bytes]:
        files = {path.name: path.read_bytes() for path in self.base.parent.glob("*.*")}
        manifest = replace(self.manifest, first_log_file=first_file)
        return files | {self.base.name: pack_manifest(manifest)}

    def unmerged(self, files: int, earlier_files: int) -> dict[str, bytes]:
        """Return an idle history. The files before the base are empty, so reading one fails."""
        objects = {log_name(number + 1): b"" for number in range(earlier_files)}
        objects |= {
            log_name(each.number): each.data for each in self._log(earlier_files + 1, files, [])
        }
        return objects | self.base_objects(earlier_files + 1)

    def merged(self, files: int, writes: int) -> dict[str, bytes]:
        """Return a history in which every hour but the last has been merged."""
        with closing(Backup(self.base)) as base:
            records = (row for leaf in base.contents for row in base.rows(leaf))
            share = writes / self.manifest.records
            rows: list[Row] = (
                [row for row in records if self._random.random() < share] if writes else []
            )
        self._random.shuffle(rows)
        objects, log = self.base_objects(), self._log(1, files, rows)
        while hour := list(islice(log, FILES_PER_HOUR)):
            if hour[-1].number == files:
                objects |= {log_name(each.number): each.data for each in hour}
            else:
                run = [unpack_log_file(each.number, each.data) for each in hour]
                objects[merged_name(hour[0].number, hour[-1].number)] = pack_merged_file(run)
        return objects

    def _log(self, first_file: int, files: int, rows: list[Row]) -> Iterator[PackedFile]:
        checkpoint, builder = self._checkpoint, LogBuilder(0)
        builder.number = first_file
        base_id = replace(self._base_id, first_file=first_file)
        bases = [replace(each, id=base_id) for each in checkpoint.bases if each.id == self._base_id]
        verdict, points = Verdict(base_id), files * POINTS_PER_FILE
        poll = self._poll_at(0, points)
        for index in range(1, points + 1):
            previous, poll = poll, self._poll_at(index, points)
            written = rows[(index - 1) * len(rows) // points : index * len(rows) // points]
            if index == points - INCIDENT_POINTS:
                written += self._incident
            if written:
                builder.add_batch(Batch(previous.number, poll.number, written, []))
            builder.add_point(previous, poll, verdict)
            if not index % POINTS_PER_FILE:
                cursors = {
                    member: replace(cursor, point=poll.number)
                    for member, cursor in checkpoint.cursors.items()
                }
                yield builder.pack(
                    replace(checkpoint, next_point=poll.number + 1, cursors=cursors, bases=bases)
                )

    def _poll_at(self, index: int, points: int) -> Poll:
        began = self._end_us - (points - index) * SECOND_US + self._random.getrandbits(11)
        ended = began + self._random.getrandbits(11)
        return Poll(self._checkpoint.next_point + index, began, ended, *self._poll[3:])

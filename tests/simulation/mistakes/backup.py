"""Deliberate mistakes in backups and restores, which the simulator's checkers must catch."""

from kvorum.backup.creation import survey
from kvorum.backup.creation.catalog import Catalog
from kvorum.backup.creation.partition_copier import PartitionCopier, _Hints
from kvorum.backup.creation.partition_copy import PartitionCopy
from kvorum.backup.restoring.record_writer import RecordWriter
from kvorum.features.backup.reader import BackupReader


def counts_only_owners(patch):
    patch.setattr(survey, "holders", lambda entry: entry.owners)


def does_not_copy_hints(patch):
    def copy_hints(copier, surveys):
        return {
            key: _Hints({}, each.with_hints | each.without_hints) for key, each in surveys.items()
        }

    patch.setattr(PartitionCopier, "_copy_hints", copy_hints)


def ignores_raft_logs(patch):
    patch.setattr(BackupReader, "_is_draining", lambda reader, backup: False)


def trusts_every_read(patch):
    def on_read(copy, member, snapshot, is_reliable):
        copy._known[snapshot.leaf, copy._requested[member, snapshot.leaf]] = snapshot

    patch.setattr(PartitionCopy, "on_read", on_read)


def takes_the_tables_from_node_a(patch):
    add = Catalog.add

    def add_only_a(catalog, member, tables):
        catalog.members.add(member)
        if member == 1:
            add(catalog, member, tables)

    patch.setattr(Catalog, "add", add_only_a)


def restore_skips_a_record(patch):
    write = RecordWriter.write
    patch.setattr(
        RecordWriter, "write", lambda writer, tables, rows: write(writer, tables, list(rows)[1:])
    )

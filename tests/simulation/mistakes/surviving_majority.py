"""Deliberate mistakes in what the survivors of a power loss vouch for."""

from kvorum.backup.creation.survey import Survey
from kvorum.features.backup import log_server, reader
from kvorum.features.listing import key_scans, local_replica


def trusts_every_replica_that_is_catching_up(patch):
    for module in (local_replica, reader, log_server):
        patch.setattr(module, "has_synced_writes", lambda core, number: True)


def one_survivor_is_enough(patch):
    patch.setattr(Survey, "has_atomic_writes", lambda survey, records_read: bool(records_read))


def listing_ignores_raft_entries(patch):
    patch.setattr(key_scans, "pending_keys", lambda pending, prefix, start, end: [])


def backup_ignores_raft_entries(patch):
    patch.setattr(reader.BackupReader, "_is_draining", lambda self, backup: False)

"""Tells the audit log what a restore or an undo does, which its requests alone do not show."""

from collections.abc import Mapping

from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.sync_client import Client
from kvorum.wire.messages.backup import HashesAnswer, HashesQuery


def announce(client: Client, purpose: str, tables: Mapping[str, str]) -> int:
    """Announce the tables that are about to be written, each with its name in the backup.

    Without tables, nothing is logged. Returns the node's wall clock in microseconds.
    """
    query = HashesQuery(0, [], purpose=purpose, tables=dict(tables))
    return client.runtime.run(ControlRequest(query, HashesAnswer)).wall

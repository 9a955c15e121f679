"""Saves the names of the consumers of ``follow()``, which start from the beginning after a restore.

A consumer may have received changes that are newer than the backup. Its receipts are therefore
neither saved nor restored. If it simply received all keys again, it would keep the keys that the
restored table lacks, so it is refused until its operator has emptied its copy and passes ``anew``.
"""

from collections.abc import Iterable

from kvorum.client.arguments import BYTES
from kvorum.client.follow.requests import make_list_request
from kvorum.client.follow.worker import Worker
from kvorum.client.sync_client import Client
from kvorum.model.consumers import ConsumerId, consumer_of, internal_table_id


def names_by_table(consumers: Iterable[ConsumerId]) -> dict[str, list[str]]:
    """Return the names of the consumers, by the hexadecimal id of their table."""
    names: dict[str, list[str]] = {}
    for table_id, name in sorted({(each.table_id, each.name) for each in consumers}):
        names.setdefault(table_id.hex(), []).append(name)
    return names


def read_internal_table_ids(client: Client) -> set[bytes]:
    """Return the ids of the tables with the receipts and leases of all consumers."""
    return {
        internal_table_id(client.topology.hash_key, table)
        for consumer in _consumers(client)
        for table in (consumer.receipts_table, consumer.lease_table)
    }


def _consumers(client: Client) -> list[ConsumerId]:
    entries = client.runtime.run(make_list_request(None, with_backlog=False)).consumers
    return [consumer for entry in entries if (consumer := consumer_of(entry.receipts_table))]


def restore_consumers(client: Client, table: str, names: Iterable[str]) -> None:
    """Create the consumers of a restored table, so that they must start from the beginning."""
    for name in names:
        Worker(client.runtime, table, name, BYTES).mark_restored()

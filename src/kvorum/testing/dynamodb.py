"""One in-memory node with the DynamoDB API, behind the pytest fixture ``kvorum_dynamodb``."""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec

from kvorum.cli.data.dynamodb_tables import run_operation
from kvorum.cli.node.child_processes import LocalCluster, NodeProcess
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, UnknownTable
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.testing.processes import running

# The number of partitions. It is small because a Scan has to read every partition.
PARTITIONS: Final = 4
DEFAULT_REGION: Final = "us-east-1"
# Environment variables that are unset during a test, because they would make an SDK use real
# credentials or ignore the node's endpoint.
UNSET_VARIABLES: Final = (
    "AWS_PROFILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_USE_FIPS_ENDPOINT",
    "AWS_USE_DUALSTACK_ENDPOINT",
)


class DynamoDB:
    """A running node with the DynamoDB API."""

    def __init__(self, node: NodeProcess) -> None:
        self._node = node

    @property
    def endpoint_url(self) -> str:
        """The URL for AWS SDKs, such as ``http://127.0.0.1:45123``."""
        return f"http://{self._node.dynamodb}"

    @property
    def address(self) -> str:
        """The native address, for the option ``--nodes`` of kvorum's commands."""
        return self._node.address

    def variables(self) -> dict[str, str]:
        """Return the environment variables that point AWS SDKs to the node.

        A region that is already set in the environment is kept.
        """
        region = os.environ.get("AWS_DEFAULT_REGION") or os.environ.get("AWS_REGION")
        return {
            "AWS_ENDPOINT_URL_DYNAMODB": self.endpoint_url,
            "AWS_ENDPOINT_URL_DYNAMODB_STREAMS": self.endpoint_url,
            "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
            "AWS_ACCESS_KEY_ID": "testing",
            "AWS_SECRET_ACCESS_KEY": "testing",
            "AWS_REGION": region or DEFAULT_REGION,
            "AWS_DEFAULT_REGION": region or DEFAULT_REGION,
        }

    def load(
        self, folder: str | os.PathLike[str], parameters: Mapping[str, str] | None = None
    ) -> None:
        """Create the tables of a folder, template or model, as ``kvorum dynamodb --load`` does.

        ``parameters`` takes the place of the option ``--parameter``.
        """
        # Imported here, so that tests which load nothing start faster.
        from kvorum.cli.local.dynamodb_seeds import load_seeds, read_seeds

        load_seeds(read_seeds(Path(folder), parameters), self.address)

    def reset(self) -> None:
        """Delete all tables, even protected ones, and all else that a test has stored."""
        with Client(self.address, secure="") as client:
            while names := _table_names(client):
                for name in names:
                    _delete_table(client, name)
            # The native tables include the DynamoDB catalog, with the streams of deleted tables and
            # the tokens of transactions, and the tables with the state of triggers and locks.
            for table in client.tables():
                if table.name != DEFAULT_TABLE:
                    with suppress(UnknownTable):  # DeleteTable may have dropped it since.
                        client.drop_table(table.name)
            for consumer in client.consumers():
                client.drop_consumer(consumer.table, consumer.name)
            default = client.table(DEFAULT_TABLE)
            default.delete_many([(record.key, record.sort_key) for record in default.records()])


def _table_names(client: Client) -> list[str]:
    names: list[str] = msgspec.json.decode(run_operation(client, "ListTables", {}))["TableNames"]
    return names


def _delete_table(client: Client, name: str) -> None:
    table = {"TableName": name}
    try:
        run_operation(client, "DeleteTable", table, writes=True)
    except BadRequest:
        unprotect = table | {"DeletionProtectionEnabled": False}
        run_operation(client, "UpdateTable", unprotect, writes=True)
        run_operation(client, "DeleteTable", table, writes=True)


@contextmanager
def dynamodb_node() -> Iterator[DynamoDB]:
    """Run a node on free ports of the loopback interface until the block ends."""
    with running(LocalCluster, 1, "memory", n=1, partitions=PARTITIONS, dynamodb=True) as cluster:
        (node,) = cluster.processes.values()
        yield DynamoDB(node)

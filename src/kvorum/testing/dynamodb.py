"""One in-memory node with the DynamoDB API, behind the pytest fixture ``kvorum_dynamodb``."""

import os
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from kvorum.base.build_info import started_by
from kvorum.base.overrides import override
from kvorum.base.terminal_text import escaped_message
from kvorum.base.variables import variable
from kvorum.client.net.addresses import Address
from kvorum.dynamodb.emulator.trial import Result, Selection
from kvorum.errors import CommandFailed
from kvorum.local.child_processes import LocalCluster, NodePorts, NodeProcess
from kvorum.model.cluster.topology import Member
from kvorum.testing.processes import running

TIMEOUT_SECONDS: Final = 120.0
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
        self.kept_tables: set[str] = set()  # The tables that ``reset`` leaves as they are.
        # Called when strict mode or a fault rule is switched on. The pytest plugin sets it.
        self.on_misbehavior: Callable[[], object] = lambda: None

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
        return variables_for(self.endpoint_url)

    def load(
        self, folder: str | os.PathLike[str], parameters: Mapping[str, str] | None = None
    ) -> None:
        """Create the tables of a folder, template or model, as ``kvorum dynamodb --load`` does.

        ``parameters`` takes the place of the option ``--parameter``.
        """
        # Imported here, so that tests which load nothing start faster.
        from kvorum.client.sync_client import Client
        from kvorum.dynamodb.seeds.loading import load_seeds, read_seeds

        out = _Printer()
        load_seeds(read_seeds(Path(folder), out, parameters), partial(Client, self.address), out)

    def strict(self, enabled: bool = True, *, without: str | Sequence[str] = ()) -> None:
        """Switch strict mode on or off until the next reset. ``without`` omits behaviors."""
        names = [without] if isinstance(without, str) else [*without]
        self._control("PUT", "strict", enabled=enabled, without=names)
        if enabled:
            self.on_misbehavior()

    def settle(self) -> None:
        """In strict mode, behave as if all earlier calls had been made long ago."""
        self._control("POST", "settle")

    def expire(self) -> int:
        """Delete the expired items that strict mode has kept, and return their number."""
        return int(self._control("POST", "expire")["deleted"])

    def fault(
        self,
        operation: str | Sequence[str] = (),
        *,
        table: str = "",
        skip: int = 0,
        count: int | None = 1,
        attempts: int | None = None,
        error: str = "",
        reason: str = "",
        delay_ms: int = 0,
        unprocessed: int = 0,
        applied: bool = False,
    ) -> None:
        """Add a fault rule, which affects ``count`` matching calls after the first ``skip``.

        The SDK's retries belong to the same call. They fail too, unless ``attempts`` limits the
        number of affected attempts. Raises ``ValueError`` if the rule is invalid.
        """
        selection = {"operation": operation, "table": table, "skip": skip, "count": count}
        failure = {"error": error, "reason": reason, "applied": applied, "attempts": attempts}
        self._control(
            "POST", "faults", **selection, **failure, delay_ms=delay_ms, unprocessed=unprocessed
        )
        self.on_misbehavior()

    def faults(self) -> list[dict[str, Any]]:
        """Return the fault rules. The key ``affected`` counts the calls that each has hit."""
        return list(self._control("GET", "faults")["faults"])

    def clear_faults(self) -> None:
        """Remove all fault rules."""
        self._control("DELETE", "faults")

    def explanations(self) -> list[str]:
        """Return what strict mode and fault rules have done to calls, with the latest last."""
        return [
            f"[{one['cause']}] {one['text']}"
            + f" ({one['count']} times)" * (one["count"] > 1)
            + f" (at {one['caller']})" * bool(one["caller"])
            for one in self.explanation_details()
        ]

    def explanation_details(self) -> list[dict[str, Any]]:
        """Return the explanations as ``GET /kvorum/explanations`` lists them."""
        return list(self._control("GET", "explanations")["explanations"])

    def table_names(self) -> list[str]:
        """Return the names of all tables."""
        return list(self._control("GET", "tables")["tables"])

    def empty(self, *tables: str) -> None:
        """Delete all items of these tables, or of all tables if none is named."""
        self._control("POST", "empty", tables=tables or None)

    def delete_tables(self, *tables: str) -> None:
        """Delete those of the tables that exist, even if they are protected."""
        self._control("DELETE", "tables", tables=tables)

    def reset(self, keep: Collection[str] = ()) -> None:
        """Delete all that a test has stored or configured, but ``keep`` and the ``kept_tables``."""
        self._control("POST", "reset", keep=self.kept_tables.union(keep))

    def start_trial(self, selection: Selection, without: Sequence[str]) -> None:
        """Switch strict mode on for selected lines, as ``--kvorum-check`` does."""
        self._control("PUT", "trial", selection=selection, without=without)

    def end_trial(self) -> Result:
        """Switch strict mode off, and return what it has done since ``start_trial``."""
        return msgspec.convert(self._control("DELETE", "trial"), Result)

    def checkpoint(self) -> None:
        """Remember the items of the existing tables for ``roll_back``, until the next reset."""
        self._control("POST", "checkpoint")

    def roll_back(self) -> None:
        """Undo the DynamoDB writes to the tables that existed at the ``checkpoint``."""
        self._control("POST", "rollback")

    def _control(self, method: str, route: str, **request: object) -> dict[str, Any]:
        address = self._node.dynamodb
        assert address is not None
        # Unlike urllib, this connection ignores the proxy that the environment may name.
        with closing(HTTPConnection(address.host, address.port, TIMEOUT_SECONDS)) as connection:
            body = msgspec.json.encode(request) if request else None
            connection.request(method, f"/kvorum/{route}", body)
            response = connection.getresponse()
            document: dict[str, Any] = msgspec.json.decode(response.read())
        if response.status != 200:
            raise (ValueError if response.status < 500 else CommandFailed)(document["message"])
        return document


class _Printer:
    """The ``Reporter`` of ``load``. Captured output needs neither JSON nor a progress line."""

    def line(self, text: str) -> None:
        print(escaped_message(text))

    def note(self, text: str) -> None:
        print(escaped_message(text), file=sys.stderr)

    def json(self, document: object) -> None: ...

    def progress(self, text: str) -> None: ...

    def count(self, records: int, share: float) -> None: ...


def variables_for(endpoint_url: str) -> dict[str, str]:
    """Return the environment variables that point AWS SDKs to an endpoint."""
    region = variable("AWS_DEFAULT_REGION", "AWS_REGION")
    return {
        "AWS_ENDPOINT_URL_DYNAMODB": endpoint_url,
        "AWS_ENDPOINT_URL_DYNAMODB_STREAMS": endpoint_url,
        "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
        "AWS_ACCESS_KEY_ID": "testing",
        "AWS_SECRET_ACCESS_KEY": "testing",
        "AWS_REGION": region or DEFAULT_REGION,
        "AWS_DEFAULT_REGION": region or DEFAULT_REGION,
        **_without_proxy(str(urlsplit(endpoint_url).hostname)),
    }


def _without_proxy(host: str) -> dict[str, str]:
    """Return the variables that make SDKs reach a host directly, even if HTTP_PROXY is set."""
    exempt = variable("no_proxy", "NO_PROXY")
    if exempt != "*" and host not in exempt.split(","):
        exempt = f"{exempt},{host}".lstrip(",")
    return {"NO_PROXY": exempt, "no_proxy": exempt}


class _Emulator(LocalCluster):
    """A single process of ``kvorum dynamodb``, which makes its own topology."""

    @override
    def _add(self, member: Member, origin: list[str], ports: NodePorts) -> NodeProcess:
        listen = Address(member.host, ports.dynamodb)
        options = [f"--listen={listen}", f"--port={member.port}", "--admin=off"]
        command = [*started_by("kvorum"), "dynamodb", *options]
        node = NodeProcess(member, command, self.folder / member.name, self._parent, ports)
        self.processes[member.name] = node
        return node

    @override
    def start(self) -> None:
        for node in self.processes.values():
            node.start()


@contextmanager
def dynamodb_node() -> Iterator[DynamoDB]:
    """Run a node on free ports of the loopback interface until the block ends."""
    with running(_Emulator, 1, "memory", n=1, partitions=1, dynamodb=True) as cluster:
        (node,) = cluster.processes.values()
        yield DynamoDB(node)

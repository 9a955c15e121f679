"""Measure ``kvorum dynamodb move`` from an imitation of AWS into a local cluster.

The source is the imitation from the tests. It runs in this process, delays each response by the
round trip, and has one shard. The target is a cluster with the default engine. Each item has about
200 bytes. The move runs once with a tenth of the items, and once with all of them.

The first copy is timed from the status "copying" to the next one, and compared with
``kvorum import`` of the same items, without the time that either command takes to start.
After the larger copy, random items change at a fixed rate. The move keeps up if it has copied the
last change within a few seconds. Before each cutover, the move is stopped and 1,000 items change.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from threading import Event
from typing import Annotated, Any, Final

import psutil
import typer
from rich.console import Console

from benchmarks.harness import results
from benchmarks.harness.clusters import Cluster, kvorum_cluster
from benchmarks.harness.options import Build, IsCompiled, Results, Seconds
from kvorum.cli.framework.output import out
from kvorum.dynamodb.move.remote.endpoint import Endpoint
from scripts import compiled
from tests.support.migration.imitation import ImitatedTable, Imitation

KVORUM: Final = (sys.executable, "-m", "kvorum")
PROFILE: Final = "region = eu-west-1\naws_access_key_id = any\naws_secret_access_key = any\n"
CHANGES_AT_CUTOVER: Final = 1000


def item(number: int, version: int = 0) -> dict[str, Any]:
    text = Random(number).randbytes(80).hex()
    return {"id": {"S": f"cart{number}"}, "version": {"N": str(version)}, "text": {"S": text}}


def definition(name: str) -> dict[str, Any]:
    return {
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    }


class Session:
    """The source and the target, and the measurements between them."""

    def __init__(self, aws: Imitation, cluster: Cluster, target: Endpoint, folder: Path) -> None:
        self._aws = aws
        self._target = target
        self._folder = folder
        self._address = f"127.0.0.1:{cluster.ports[0]}"
        self._nodes = [psutil.Process(pid) for pid in cluster.pids]
        self._versions = iter(range(1, sys.maxsize))

    def _clocks(self, process: psutil.Process | None = None) -> tuple[float, float, float]:
        """Return the time, and the CPU time of the nodes and of a command or all ended ones."""
        own = os.times()[2:4] if process is None else process.cpu_times()[:2]
        return time.monotonic(), sum(sum(one.cpu_times()[:2]) for one in self._nodes), sum(own)

    def import_items(self, count: int) -> dict[str, Any]:
        self._target.call("CreateTable", definition("imported"))
        costs = []
        for size in (1, count):  # The first run measures the start of the command.
            file = self._folder / "items.json"
            file.write_text("".join(json.dumps({"Item": item(n)}) + "\n" for n in range(size)))
            words = ["import", str(file), "--table", "dynamodb.imported", "--nodes", self._address]
            before = self._clocks()
            subprocess.run([*KVORUM, *words], check=True, stdout=subprocess.DEVNULL)
            costs.append(_since(before, self._clocks()))
        return _row("kvorum import", count, _since(costs[0], costs[1]))

    @contextmanager
    def _moving(self, name: str, *options: str) -> Iterator[subprocess.Popen[bytes]]:
        ends = ["--source", self._aws.url, "--target", self._target.url]
        profiles = ["--source-profile", "any", "--target-profile", "any"]
        words = [*KVORUM, "dynamodb", "move", name, *ends, *profiles, "--json", *options]
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            try:
                yield process
            finally:
                process.terminate()
                process.communicate()

    def move(self, count: int, rate: int, seconds: float) -> tuple[list[dict[str, Any]], ...]:
        """Return the rows of the rates, and the row of the memory and the cutover."""
        name = f"moved{count}"
        table = self._aws.create(definition(name))
        table.put(*map(item, range(count)))
        with self._moving(name) as command:
            process = psutil.Process(command.pid)
            _wait_for(command, "copying")
            before = self._clocks(process)
            _wait_for(command, "comparing")
            rows = [_row("first copy", count, _since(before, before := self._clocks(process)))]
            _wait_for(command, "ready for the cutover")
            rows.append(_row("verification", count, _since(before, self._clocks(process))))
            status = Path(f"/proc/{command.pid}/status").read_text()
            peak_mib = int(status.partition("VmHWM:")[2].split()[0]) // 1024
            if seconds:
                rows.append(self._follow(table, process, rate, seconds))
        table.put(*(item(n % count, next(self._versions)) for n in range(CHANGES_AT_CUTOVER)))
        self._aws.counts.clear()
        began = time.monotonic()
        with self._moving(name, "--cut-over") as command:
            _wait_for(command, "cut over")
            cutover_seconds = time.monotonic() - began
        size = {"items": count, "peak_MiB": peak_mib, "cutover_seconds": cutover_seconds}
        return rows, [size | {"cutover_items_read": self._aws.counts["items read"]}]

    def _follow(
        self, table: ImitatedTable, process: psutil.Process, rate: int, seconds: float
    ) -> dict[str, Any]:
        random, written, total = Random(0), 0, int(rate * seconds)
        before = self._clocks(process)
        while written < total:
            due = min(total, int((time.monotonic() - before[0]) * rate))
            for _ in range(due - written):
                table.put(item(random.randrange(len(table.order)), next(self._versions)))
            written = due
            time.sleep(0.01)
        ended = time.monotonic()
        # The second new item is in a later page of the stream, so all changes precede its arrival.
        for marker in map(item, range(len(table.order), len(table.order) + 2)):
            table.put(marker)
            request = {"TableName": table.description["TableName"], "Key": table.key_of(marker)}
            while "Item" not in self._target.call("GetItem", request):
                time.sleep(0.05)
        lag = {"lag_at_end_seconds": time.monotonic() - ended}
        return _row("changes", total, _since(before, self._clocks(process))) | lag


def _since(before: tuple[float, ...], after: tuple[float, ...]) -> tuple[float, ...]:
    return tuple(end - start for start, end in zip(before, after, strict=True))


def _row(step: str, items: int, costs: tuple[float, ...]) -> dict[str, Any]:
    seconds, nodes, own = costs
    return {
        "step": step,
        "items": items,
        "per_second": round(items / seconds),
        "nodes_cpu_us": round(nodes / items * 1e6),
        "command_cpu_us": round(own / items * 1e6),
        "lag_at_end_seconds": "",
    }


def _wait_for(command: subprocess.Popen[bytes], state: str) -> None:
    assert command.stdout is not None
    line = b""
    for line in command.stdout:
        if json.loads(line).get("state") == state:
            return
    raise RuntimeError(f"the move has ended before the state {state!r}: {line.decode()}")


def command(
    items: Annotated[int, typer.Option(min=10_000, help="Items in the larger table.")] = 30_000,
    rate: Annotated[int, typer.Option(min=1, help="Changes per second.")] = 2000,
    seconds: Seconds = 10.0,
    round_trip_ms: Annotated[float, typer.Option(help="The delay of the source.")] = 30.0,
    nodes: Annotated[int, typer.Option(min=1, help="Number of nodes.")] = 3,
    is_compiled: IsCompiled = False,
    build: Build = None,
    results_folder: Results = results.RESULTS,
) -> None:
    """Measure the rate, the lag, the memory and the cutover of a move from DynamoDB."""
    source = build or (compiled.folder() if is_compiled else compiled.SOURCE)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "config").write_text(f"[profile any]\n{PROFILE}")
        os.environ.pop("AWS_PROFILE", None)
        os.environ.update(
            AWS_CONFIG_FILE=str(folder / "config"),
            AWS_SHARED_CREDENTIALS_FILE=os.devnull,
            AWS_EC2_METADATA_DISABLED="true",
            XDG_STATE_HOME=name,
            PYTHONPATH=str(source),
        )
        with (
            Imitation(round_trip_ms / 1000, is_awkward=False) as aws,
            kvorum_cluster("rocksdb", None, folder, nodes, "--dynamodb", source) as cluster,
            closing(
                Endpoint(
                    "--target", f"http://127.0.0.1:{cluster.http_ports[0]}", "any", Event(), out
                )
            ) as target,
        ):
            session = Session(aws, cluster, target, folder)
            _, sizes = session.move(items // 10, rate, 0)
            imported = session.import_items(items)
            rates, larger = session.move(items, rate, seconds)
    console = Console()
    results.show("Rates, and CPU time per item", [imported, *rates], console)
    results.show("Memory and cutover", sizes + larger, console)
    results.append("move", [imported, *rates, *sizes, *larger], results_folder)

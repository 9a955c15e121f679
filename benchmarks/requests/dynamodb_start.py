"""Compare the time to first response of the ``kvorum_dynamodb`` fixture and of moto's server.

Each measurement runs in a new Python process, so the fixture's time includes its imports, as in a
test run. moto's server is started as a subprocess and polled. The two alternate in each round.
"""

import json
import shutil
import statistics
import subprocess
import sys
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from rich.console import Console

from benchmarks.harness.options import Results, Rounds
from benchmarks.harness.results import RESULTS, append, show

FIGURE: Final = "From the start to the first ListTables response"
PRELUDE: Final = """
import http.client, json, resource, socket, subprocess, sys, time

def list_tables(port):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=120)
    connection.request("POST", "/", b"{}", {
        "X-Amz-Target": "DynamoDB_20120810.ListTables",
        "Content-Type": "application/x-amz-json-1.0",
        "Authorization": "AWS4-HMAC-SHA256 Credential=testing/20300101/us-east-1/dynamodb/"
        "aws4_request, SignedHeaders=host, Signature=0",
    })
    assert json.load(connection.getresponse())["TableNames"] == []
    connection.close()

began, cpu_before = time.perf_counter(), time.process_time()
"""
KVORUM: Final = """
from kvorum.testing.dynamodb import dynamodb_node
with dynamodb_node() as node:
    list_tables(int(node.endpoint_url.rpartition(":")[2]))
    seconds = time.perf_counter() - began
"""
MOTO: Final = """
with socket.socket() as trial:
    trial.bind(("127.0.0.1", 0))
    port = trial.getsockname()[1]
command = [sys.argv[1], "--host", "127.0.0.1", "--port", str(port)]
server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
try:
    while True:
        assert server.poll() is None, "moto's server has ended"
        try:
            list_tables(port)
            break
        except ConnectionRefusedError:
            time.sleep(0.01)
    seconds = time.perf_counter() - began
finally:
    server.kill()
    server.wait()
"""
# The CPU time of the node also includes its clean stop.
REPORT: Final = """
children = resource.getrusage(resource.RUSAGE_CHILDREN)
cpu = time.process_time() - cpu_before + children.ru_utime + children.ru_stime
print(json.dumps([seconds, cpu]))
"""


def run(rounds: int, moto_server: str, console: Console, results: Path) -> list[dict[str, Any]]:
    """Measure both servers, print and save the medians and their ratios, and return them."""
    programs = {"kvorum_dynamodb": [KVORUM]}
    if (moto_path := shutil.which(moto_server)) is not None:
        programs["moto"] = [MOTO, moto_path]
    else:
        console.print(f"moto is not measured: {moto_server} not found (pip install 'moto[server]')")
    samples: dict[str, list[list[float]]] = {name: [] for name in programs}
    for _ in range(1 + rounds):
        for name, (program, *arguments) in programs.items():
            command = [sys.executable, "-c", PRELUDE + program + REPORT, *arguments]
            output = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
            samples[name].append(json.loads(output))
    # The first round only fills the caches of bytecode and files.
    medians = {
        name: [statistics.median(column) for column in zip(*measured[1:], strict=True)]
        for name, measured in samples.items()
    }
    rows = []
    for name, (seconds, cpu) in medians.items():
        row = {"figure": FIGURE, "server": name, "seconds": seconds, "CPU_seconds": cpu}
        if "moto" in medians:
            row["times_moto"] = seconds / medians["moto"][0]
            row["CPU_times_moto"] = cpu / medians["moto"][1]
        rows.append(row)
    show(FIGURE, rows, console)
    append("dynamodb_start", rows, results)
    return rows


def command(
    rounds: Rounds = 7,
    moto_server: Annotated[
        str, typer.Option(help="Path of moto's server program.")
    ] = "moto_server",
    results: Results = RESULTS,
) -> None:
    """Compare the startup time of the kvorum_dynamodb fixture with that of moto's server."""
    run(rounds, moto_server, Console(), results)

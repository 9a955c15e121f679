"""Measure SearchVectors on three nodes with default settings.

The CPU time of a search is that of all nodes together, including their
background work. It is compared with NumPy's product and selection over one
array in one thread, and with a search of a tenth of the vectors. Every result
is compared with NumPy's.

For the latency, one client sends GetItem requests to all nodes in turn, first
alone and then while another client searches without a pause.

Disk space is that of one node, which stores each item and its index entry. It
is measured after a restart has moved the write-ahead log into the engine.
"""

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from threading import Event
from typing import Annotated, Any, Final

import typer
from rich.console import Console

from benchmarks.harness import results as result_files
from benchmarks.harness.clusters import NAMES, ClusterFailed, kvorum_cluster
from benchmarks.harness.cpu_time import settle
from benchmarks.harness.options import Build, IsCompiled, Results, Rounds, Seconds
from benchmarks.large.kvorum_steps import disk_bytes
from benchmarks.requests.dynamodb_client import Request, Servers, connect, request, send
from kvorum.server.disk.engine_registry import default_engine
from scripts import compiled

# Idle threads of the library would spin, and their CPU time would flatter the nodes.
os.environ["OPENBLAS_NUM_THREADS"] = "1"
import numpy as np

TOP_K: Final = 10
SEARCHES: Final = 30  # In each round.
ITEMS_AT_ONCE: Final = 500
GET_PAUSE_SECONDS: Final = 0.001


class Corpus:
    """A table of random vectors of length 1, for which the cosine orders like the product."""

    def __init__(self, servers: Servers, name: str, count: int, dimensions: int) -> None:
        self._servers, self._name = servers, name
        vectors = np.random.default_rng(count).standard_normal((count + SEARCHES, dimensions))
        vectors = (vectors / np.linalg.norm(vectors, axis=1, keepdims=True)).astype(np.float32)
        self._vectors, self._queries = vectors[:count], vectors[count:]
        self.searches = [
            request(
                "SearchVectors",
                TableName=name,
                IndexName="nearest",
                SearchVector=_numbers(query),
                TopK=TOP_K,
            )
            for query in self._queries
        ]

    def store(self) -> None:
        index = {
            "IndexName": "nearest",
            "VectorAttribute": {"AttributeName": "embedding"},
            "Dimensions": self._vectors.shape[1],
            "DistanceFunction": "COSINE",
            "Projection": {"ProjectionType": "ALL"},
        }
        _create_table(self._servers, self._name, VectorIndexes=[index])
        for first in range(0, len(self._vectors), ITEMS_AT_ONCE):
            some = enumerate(self._vectors[first : first + ITEMS_AT_ONCE], first)
            items = [{"id": {"S": str(n)}, "embedding": {"L": _numbers(one)}} for n, one in some]
            self._servers.put_all(self._name, items)

    def _nearest(self, query: Any) -> list[int]:
        products = self._vectors @ query
        best = np.argpartition(products, -TOP_K)[-TOP_K:]
        return [int(number) for number in best[np.argsort(-products[best])]]

    def check(self) -> None:
        for query, search in zip(self._queries, self.searches, strict=True):
            results = self._servers.call(search.operation, **json.loads(search.body))
            found = [int(one["Item"]["id"]["S"]) for one in results["SearchResults"]]
            if found != (expected := self._nearest(query)):
                raise ClusterFailed(f"a search has found {found} instead of {expected}")

    def numpy_cpu_us(self) -> float:
        before = time.thread_time()
        for query in self._queries:
            self._nearest(query)
        return (time.thread_time() - before) * 1e6 / SEARCHES

    def search_cpu_us(self, count: int = SEARCHES) -> float:
        sample = self._servers.measure(self.searches[:count], connections=1)
        if sample.failed:
            raise ClusterFailed(f"a search has failed: {sample.first_error}")
        return sample.cpu_us


def _numbers(vector: Any) -> list[dict[str, str]]:
    return [{"N": f"{component:.9g}"} for component in vector.tolist()]


def _create_table(servers: Servers, name: str, **members: Any) -> None:
    servers.call(
        "CreateTable",
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        **members,
    )


def _latencies_ms(
    servers: Servers, requests: list[Request], pause: float, stop: Event
) -> list[float]:
    """Send requests to the nodes in turn, until ``stop`` is set and at least two were sent."""
    latencies: list[float] = []
    with ExitStack() as stack:
        connections = [stack.enter_context(connect(port)) for port in servers.cluster.http_ports]
        for connection, one in zip(cycle(connections), cycle(requests)):
            began = time.perf_counter()
            status, body = send(connection, one)
            latencies.append((time.perf_counter() - began) * 1000)
            if status != 200:
                raise ClusterFailed(f"{one.operation} has failed: {body.decode()}")
            if stop.wait(pause) and len(latencies) > 1:
                break
    return latencies


def _get_p99_ms(
    servers: Servers, gets: list[Request], searches: list[Request], seconds: float
) -> tuple[float, float]:
    """Return the p99 of the gets, and the median latency of the searches if there are any."""
    stop = Event()
    with ThreadPoolExecutor(2) as pool:
        getting = pool.submit(_latencies_ms, servers, gets, GET_PAUSE_SECONDS, stop)
        searching = pool.submit(_latencies_ms, servers, searches, 0, stop) if searches else None
        time.sleep(seconds)
        stop.set()
    p99 = quantiles(getting.result(), n=100, method="inclusive")[-1]
    return p99, median(searching.result()) if searching else 0.0


def _anonymous_bytes(servers: Servers) -> int:
    statuses = [Path(f"/proc/{pid}/status").read_text() for pid in servers.cluster.pids]
    return sum(int(text.partition("RssAnon:")[2].split()[0]) << 10 for text in statuses)


def _row(name: str, unit: str, pairs: list[tuple[float, float]], other: str) -> dict[str, Any]:
    return {
        "figure": "vectors",
        "measurement": name,
        "value": float(median(value for value, _ in pairs)),
        "unit": unit,
        "relative_to": other,
        "other_value": float(median(baseline for _, baseline in pairs)),
        "ratio": median(value / baseline for value, baseline in pairs),
    }


def measure(
    servers: Servers, count: int, dimensions: int, rounds: int, seconds: float, console: Console
) -> list[dict[str, Any]]:
    """Load the tables, and return the rows of the results."""
    small, large = (Corpus(servers, f"vectors-{n}", n, dimensions) for n in (count // 10, count))
    console.log(f"storing {count + count // 10} vectors")
    small.store()
    large.store()
    _create_table(servers, "items")
    keys = [{"id": {"S": str(number)}} for number in range(100)]
    servers.put_all("items", keys)
    gets = [request("GetItem", TableName="items", Key=key) for key in keys]
    settle(servers.cluster.pids)
    small.check()
    memory = _anonymous_bytes(servers)
    first = large.search_cpu_us(1) / 1000
    memory = _anonymous_bytes(servers) - memory
    large.check()
    costs, latencies = [], []
    for number in range(1, rounds + 1):
        console.log(f"round {number} of {rounds}")
        sample = large.search_cpu_us(), large.numpy_cpu_us(), small.search_cpu_us()
        costs.append([us / 1000 for us in sample])
        at_rest, _ = _get_p99_ms(servers, gets, [], seconds)
        latencies.append((*_get_p99_ms(servers, gets, large.searches, seconds), at_rest))
    warm, packed = median(own for own, _, _ in costs), count * dimensions * 4
    return [
        _row("Search", "CPU ms", [(own, numpy) for own, numpy, _ in costs], "NumPy"),
        _row(
            "Search", "CPU ms", [(own, tenth) for own, _, tenth in costs], "a tenth of the vectors"
        ),
        _row("First search", "CPU ms", [(first, warm)], "a later search"),
        _row(
            "Search, median latency", "ms", [(one, warm) for _, one, _ in latencies], "its CPU time"
        ),
        _row("GetItem beside searches, p99", "ms", [(a, b) for a, _, b in latencies], "at rest"),
        _row("Memory growth of all nodes", "MB", [(memory / 1e6, packed / 1e6)], "the bare floats"),
    ]


def command(
    vectors: Annotated[int, typer.Option(min=10 * TOP_K, help="Number of vectors.")] = 20_000,
    dimensions: Annotated[int, typer.Option(min=1, max=4096, help="Length of a vector.")] = 768,
    rounds: Rounds = 5,
    seconds: Seconds = 3.0,
    is_compiled: IsCompiled = False,
    build: Build = None,
    results: Results = result_files.RESULTS,
) -> None:
    """Compare the CPU time of SearchVectors with NumPy's, and measure its effect on GetItem."""
    console, source = Console(), build or (compiled.folder() if is_compiled else compiled.SOURCE)
    with TemporaryDirectory() as name:
        folder = Path(name)
        with kvorum_cluster(default_engine(), None, folder, 3, "--dynamodb", source) as cluster:
            rows = measure(Servers(cluster), vectors, dimensions, rounds, seconds, console)
        with kvorum_cluster(
            default_engine(), None, folder, source=source, restart=cluster
        ) as restarted:
            settle(restarted.pids)
            stored = disk_bytes(folder / NAMES[0]) / (vectors + vectors // 10)
    sizes_kb = [(stored / 1e3, dimensions * 4 / 1e3)]
    rows.append(_row("Disk space of a vector on one node", "kB", sizes_kb, "the bare floats"))
    result_files.show(f"{vectors} vectors of {dimensions} dimensions, TopK={TOP_K}", rows, console)
    sizes = {"vectors": vectors, "dimensions": dimensions}
    result_files.append("vectors", [row | sizes for row in rows], results)

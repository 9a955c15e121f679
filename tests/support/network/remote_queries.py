"""Queries that tests run on another host: ``python -m tests.support.network.remote_queries ...``.

    problem ADDRESS...           Print why the cluster is not ready, or nothing if it is.
    put ADDRESS...               Put the given values without a context.
    get ADDRESS...               Get the given keys with the table's read quorum.
    read HERE ZONE R ADDRESS...  Get the given keys one by one, as a client in ZONE (which may be
                                 empty). Print the median latency in seconds, and the share of
                                 reads that involved only nodes in the zone HERE.
    contexts ADDRESS...          Print the contexts of the given keys.
    delete ADDRESS...            Delete the given keys with the given contexts.
    epoch ADDRESS...             Print the topology epoch.
    hints ADDRESS...             Print the number of hints on the nodes that respond.
    equal SECONDS ADDRESS...     Wait until the nodes report that their replicas are in sync.
    alike SECONDS ADDRESS...     Wait until local reads show that all owners have the given values.
                                 Print the time of convergence, the keys that still differ, and
                                 the last error.

Keys are passed on standard input, and printed, as a JSON object that maps each key to a list of
values.
"""

import json
import sys
import time
from statistics import median

from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.wire.messages import StatusAnswer
from tests.support.replica_comparison import wait_until_alike, wait_until_equal
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, Stopwatch

BATCH = 2_000


def problem(addresses: list[str]) -> str:
    try:
        with Client(addresses, timeout_seconds=3.0) as client:
            for name, status in client.statuses().items():
                if isinstance(status, KvorumError):
                    return f"{name}: {status}"
                if status.partitions_not_ready:
                    return f"{name} has {status.partitions_not_ready} partitions that are not ready"
                if status.partitions_behind:
                    return f"{name} has yet to catch up in {status.partitions_behind} partitions"
                missing = [peer.name for peer in status.peers if not peer.connected]
                if missing:
                    return f"{name} is not connected to {', '.join(missing)}"
    except KvorumError as error:
        return str(error)
    return ""


def put(addresses: list[str], wanted: dict[str, list[str]]) -> None:
    pairs = [(key, value.encode()) for key, values in wanted.items() for value in values]
    with Client(addresses) as client:
        for first in range(0, len(pairs), BATCH):
            client.table("default").put_many(pairs[first : first + BATCH])


def get(addresses: list[str], keys: list[str]) -> dict[str, list[str]]:
    with Client(addresses) as client:
        results = client.table("default").get_many(keys)
    return {
        key: sorted(value.decode() for value in result.values)
        for key, result in zip(keys, results, strict=True)
    }


def read(
    addresses: list[str], keys: list[str], here: str, zone: str, r: int
) -> tuple[float, float]:
    latencies, within = [], 0
    with Client(addresses, zone=zone) as client:
        client.statuses()  # Connect to all nodes first, so that the client can choose any of them.
        near = {member.id for member in client.topology.members if member.zone == here}
        for key in keys:
            began = time.perf_counter()
            results = client.table("default").get(key, r=r)
            latencies.append(time.perf_counter() - began)
            within += {results.coordinator, *results.replicas} <= near
    return median(latencies), within / len(keys)


def contexts(addresses: list[str], keys: list[str]) -> dict[str, list[str]]:
    with Client(addresses) as client:
        results = client.table("default").get_many(keys)
    return {key: [result.context.hex()] for key, result in zip(keys, results, strict=True)}


def delete(addresses: list[str], seen: dict[str, list[str]]) -> None:
    """Delete keys, with retries, because the nodes may not have detected a failed peer yet."""
    with Client(addresses) as client:
        for key, (context,) in seen.items():
            watch = Stopwatch()
            while True:
                try:
                    client.table("default").delete(key, bytes.fromhex(context), retry=True)
                    break
                except KvorumError:
                    if watch.is_past(DEFAULT_TIMEOUT_SECONDS):
                        raise
                    time.sleep(0.1)


def hints(addresses: list[str]) -> int:
    with Client(addresses, timeout_seconds=1.0) as client:
        statuses = client.statuses().values()
    return sum(status.hints for status in statuses if isinstance(status, StatusAnswer))


def main() -> None:
    query, *rest = sys.argv[1:]
    match query:
        case "problem":
            sys.stdout.write(problem(rest))
        case "put":
            put(rest, json.load(sys.stdin))
        case "get":
            json.dump(get(rest, list(json.load(sys.stdin))), sys.stdout)
        case "read":
            here, zone, r, *addresses = rest
            json.dump(read(addresses, list(json.load(sys.stdin)), here, zone, int(r)), sys.stdout)
        case "contexts":
            json.dump(contexts(rest, list(json.load(sys.stdin))), sys.stdout)
        case "delete":
            delete(rest, json.load(sys.stdin))
        case "epoch":
            with Client(rest) as client:
                json.dump(client.learn_topology().epoch, sys.stdout)
        case "hints":
            json.dump(hints(rest), sys.stdout)
        case "equal":
            wait_until_equal(rest[1:], float(rest[0]))
        case "alike":
            seconds, *addresses = rest
            json.dump(wait_until_alike(addresses, json.load(sys.stdin), float(seconds)), sys.stdout)
        case _:
            raise SystemExit(f"unknown query: {query}")


if __name__ == "__main__":
    main()

"""The application of the machine drill: ``python -m tests.support.network.machine_load ACTION``.

    write    Put new keys and get earlier ones, until standard input is closed.
    fill     Create the atomic table, store the initial keys, and print them.
    check    Print those of the keys on standard input that do not have their value.

A key begins with the name of its table, and is its own value. The variables KVORUM_NODES and
KVORUM_SECURE say where the cluster is.
"""

import json
import os
import sys
from functools import partial
from itertools import count

import kvorum
from kvorum.base.retry import retry_transient
from tests.support.processes.traffic import is_over, run_and_report

TABLES = ("default", "seats")
INITIAL_KEYS = 1000  # In each table.
WRONG_VALUE = "wrong value"
TIMEOUT_SECONDS = 20.0


def write(client: kvorum.Client) -> None:
    acknowledged: list[str] = []

    def put(key: str) -> None:
        client.table(key.split()[0]).put(key, key.encode(), retry=True)
        acknowledged.append(key)

    def get(key: str) -> None:
        values = client.table(key.split()[0]).get(key).values
        if set(values) != {key.encode()}:
            raise kvorum.KvorumError(f"{WRONG_VALUE}: {values}")

    for number in count():
        for table in TABLES:
            run_and_report("put", f"{table} {number}", partial(put, f"{table} {number}"))
        if acknowledged:
            earlier = acknowledged[number * 7919 % len(acknowledged)]
            run_and_report("get", earlier, partial(get, earlier))
        if is_over():
            return


def fill(client: kvorum.Client) -> list[str]:
    client.create_table("seats", resolution="atomic")
    keys = []
    for table in TABLES:
        batch = [f"{table} initial {number}" for number in range(INITIAL_KEYS)]
        client.table(table).put_many((key, key.encode()) for key in batch)
        keys += batch
    return keys


def check(client: kvorum.Client, keys: list[str]) -> list[str]:
    wrong = []
    for table in TABLES:
        wanted = [key for key in keys if key.split()[0] == table]
        results = retry_transient(partial(client.table(table).get_many, wanted))
        pairs = zip(wanted, results, strict=True)
        wrong += [key for key, result in pairs if set(result.values) != {key.encode()}]
    return wrong


def main(action: str) -> None:
    nodes, secure = os.environ["KVORUM_NODES"], os.environ["KVORUM_SECURE"]
    with kvorum.connect(nodes, secure=secure, timeout_seconds=TIMEOUT_SECONDS) as client:
        if action == "write":
            write(client)
        else:
            keys = fill(client) if action == "fill" else check(client, json.load(sys.stdin))
            json.dump(keys, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])

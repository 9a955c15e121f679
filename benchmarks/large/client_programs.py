"""The client programs of the ``large`` benchmark.

They run in a process of their own, so that they can use the compiled build, and so that their
elapsed time includes the start of the interpreter, as that of ``kvorum export`` does.
"""

import json
import sys
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from random import Random
from typing import Final

BATCH_KEYS: Final = 1000  # keys per call


def batches(records: int, value_bytes: int) -> Iterator[dict[str, bytes]]:
    """Yield the records in batches. Each value is random, so that nothing can compress it."""
    random = Random(0)
    for first in range(0, records, BATCH_KEYS):
        numbers = range(first, min(first + BATCH_KEYS, records))
        yield {f"key {number}": random.randbytes(value_bytes) for number in numbers}


def load_kvorum(nodes: str, records: str, value_bytes: str, calls: str) -> None:
    """Write the records with ``put_many``, and print the number written so far."""
    import kvorum

    written, remaining = 0, batches(int(records), int(value_bytes))
    with (
        kvorum.connect(nodes, timeout_seconds=60.0) as client,
        ThreadPoolExecutor(int(calls)) as threads,
    ):
        table = client.table("default")
        while group := list(islice(remaining, int(calls))):
            written += sum(map(len, threads.map(table.put_many, group)))
            print(written, flush=True)


def export_redis(port: str, file: str) -> None:
    """Write all keys of a Redis server to a file, in the format of ``kvorum export``."""
    import redis

    client = redis.Redis("127.0.0.1", int(port))
    with open(file, "w") as lines:
        cursor = 0
        while True:
            cursor, keys = client.scan(cursor, count=BATCH_KEYS)
            for key, value in zip(keys, client.mget(keys) if keys else (), strict=True):
                row = {"key": key.decode(), "value": {"base64": b64encode(value).decode()}}
                lines.write(json.dumps(row) + "\n")
            if not cursor:
                return


if __name__ == "__main__":
    {"load-kvorum": load_kvorum, "export-redis": export_redis}[sys.argv[1]](*sys.argv[2:])

"""Writes keys with the client in ``PYTHONPATH``, because current clients refuse old nodes."""

import subprocess
import sys
import time
from collections.abc import Iterable

import kvorum

TIMEOUT_SECONDS = 120


def write_keys(address: str, replicas: int, keys: Iterable[str], value: str) -> None:
    """Replace the values of keys on this many replicas, as soon as the nodes are ready."""
    subprocess.run([sys.executable, __file__, address, str(replicas), value, *keys], check=True)


def main(address: str, replicas: int, value: bytes, keys: list[str]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while keys:
        try:
            with kvorum.connect([address]) as client:
                table = client.table("default")
                while keys:
                    context = table.get(keys[0], r=replicas).context
                    table.put(keys[0], value, context=context, w=replicas)
                    del keys[0]
        except kvorum.KvorumError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), sys.argv[3].encode(), sys.argv[4:])

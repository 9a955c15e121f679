"""Use the names that this release has added to its Python clients.

    python program.py blocking|asyncio LABEL ADDRESS...

It needs three healthy nodes of one region, and connects to the given addresses. It prints the path
of the ``kvorum`` package that it has imported.
"""

import asyncio
import sys
from typing import Any

import kvorum


def use_status(status: Any) -> None:
    assert not status.damage
    assert not status.damage_found
    assert not status.unrepaired_nodes
    assert not status.certificate_problem
    assert not status.cluster_file_id
    assert not status.limits_reached
    assert not status.uses_reserve
    assert not status.partitions_paused
    assert status.disk_reserve_bytes > 0
    assert status.sync_hung >= 0
    assert status.load is None or not status.load.lacks_space


async def main(kind: str, addresses: list[str]) -> None:
    if kind == "asyncio":
        async with kvorum.aconnect(addresses, timeout_seconds=60) as client:
            use_status(await client.status("a"))
    else:
        with kvorum.connect(addresses, timeout_seconds=60) as client:
            use_status(client.status("a"))
    sys.stdout.write(f"{kvorum.__file__}\n")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[3:]))

"""A link with limited bandwidth between this process's network namespace and a new one."""

import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

NEAR: Final = "10.0.0.1"
FAR: Final = "10.0.0.2"
SECOND_NEAR: Final = "10.0.0.3"  # Nodes take this address for another machine on the near side.
# The link counts as idle if it carries less than this in a second, as gossip and probes do.
IDLE_BYTES: Final = 40_000
DRAIN_SECONDS_MAX: Final = 30


def _run(prefix: list[str], line: str) -> str:
    return subprocess.check_output([*prefix, *line.split()], text=True)


class ShapedLink:
    """Both ends of the link. It has full speed until ``limit`` is called."""

    def __init__(self, far_pid: int) -> None:
        # For each address, the words that run a command on that side.
        self.prefixes = {NEAR: [], FAR: ["nsenter", f"--target={far_pid}", "--net"]}
        _run([], f"ip link add wan type veth peer name wan netns {far_pid}")
        for address, prefix in self.prefixes.items():
            _run(prefix, "ip link set lo up")
            _run(prefix, f"ip address add {address}/29 dev wan")
            _run(prefix, "ip link set wan gso_max_segs 1 up")
        _run([], f"ip address add {SECOND_NEAR}/29 dev wan")

    def limit(self, mbit: float) -> None:
        """Limit each direction, with a queue of 100 ms that drops packets when it is full."""
        burst = max(15_000, int(mbit * 250))
        for prefix in self.prefixes.values():
            _run(
                prefix, f"tc qdisc add dev wan root tbf rate {mbit}mbit burst {burst} latency 100ms"
            )

    def carried(self) -> int:
        """Return the bytes in the busier direction since ``limit``, including packet headers."""
        return max(
            int(json.loads(_run(prefix, "tc -s -j qdisc show dev wan"))[0]["bytes"])
            for prefix in self.prefixes.values()
        )

    def drain(self) -> int:
        """Wait for needless copies that are still on their way, and then return ``carried``."""
        for _ in range(DRAIN_SECONDS_MAX):
            before = self.carried()
            time.sleep(1)
            if self.carried() - before < IDLE_BYTES:
                return before
        return self.carried()


@contextmanager
def shaped_link() -> Iterator[ShapedLink]:
    if any(json.loads(_run([], "ip -j link show up"))):
        raise RuntimeError("this would change the machine's network; run it under `unshare --net`")
    # The far namespace lasts until the input of this process is closed.
    command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        yield ShapedLink(holder.pid)

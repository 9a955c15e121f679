"""Run the C load generator as a child process, which keeps each key's context between steps."""

import json
import subprocess
from typing import Any, Final, NamedTuple

from benchmarks.harness.c_programs import program
from benchmarks.harness.clusters import HELLO, Cluster, clock_offset_us, pinned
from kvorum.client.core.retry_policy import LIFETIME_MAX_US
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.client_frames import FULL_READ, READ_FIRST, REPORT_READ, YIELDS
from kvorum.wire.put_deadlines import code_at_most

TABLE_DURABILITY: Final = 255
# The flags, retry flags and lifetime that the Python client gives a ``set`` in a default table.
SET_FIELDS: Final = (READ_FIRST | REPORT_READ, FULL_READ | YIELDS, code_at_most(LIFETIME_MAX_US))


def initial_values(keys: int, value_bytes: int) -> dict[bytes, bytes]:
    """Return the load generator's keys, each with a value that its gets accept."""
    names = (b"k%015d" % number for number in range(keys))
    return {key: (key + b"-0000000001-").ljust(value_bytes, b"v") for key in names}


class Step(NamedTuple):
    """One period of load: ``connections`` connections with ``depth`` requests in flight on each."""

    connections: int
    depth: int
    put_percent: int
    warm_seconds: float
    seconds: float
    rate: float = 0.0  # total requests per second, or 0 to send as fast as possible
    is_set: bool = False  # Writes have no context, so that the node reads the key first.

    def __str__(self) -> str:
        shape = f"{self.connections}x{self.depth}"
        times = f"{self.warm_seconds} {self.seconds} {self.rate}"
        return f"{shape} {self.put_percent} {times} {self.is_set:d}"


class LoadFailed(RuntimeError):
    """The load generator exited, or received an error or an incorrect response."""


class Load:
    """A load generator for one cluster, pinned to ``core`` unless that is None."""

    def __init__(
        self,
        cluster: Cluster,
        core: int | None,
        keys: int,
        value_bytes: int,
        durability: int,
        table: bytes = DEFAULT_TABLE_ID,
        nodes: bytes = b"",
    ) -> None:
        """If ``nodes`` is given, it holds for each key the index of the port to send it to."""
        arguments = {
            "-p": ",".join(map(str, cluster.ports)),
            "-P": ",".join(map(str, cluster.pids)),
            "-c": ",".join(str(clock_offset_us(port)) for port in cluster.ports),
            "-S": bytes(SET_FIELDS).hex(),
            "-H": HELLO.hex(),
            "-k": str(keys),
            "-v": str(value_bytes),
            "-D": str(durability),
            "-t": table.hex(),
        }
        if nodes:
            arguments["-n"] = nodes.hex()
        options = [part for pair in arguments.items() for part in pair]
        if core is None:
            options.append("-s")
        with pinned(core):
            self._process = subprocess.Popen(
                [program("loadgen"), *options, "-"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )

    def __enter__(self) -> "Load":
        return self

    def __exit__(self, *_: object) -> None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.close()
        self._process.wait()
        self._process.stdout.close()

    def fill(self) -> dict[str, Any]:
        """Put every key, once through each node."""
        return self._run("fill")

    def run(self, step: Step) -> dict[str, Any]:
        return self._run(str(step))

    def _run(self, line: str) -> dict[str, Any]:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(line, file=self._process.stdin, flush=True)
        output = self._process.stdout.readline()
        if not output:
            raise LoadFailed(f"the load generator exited at step {line!r}")
        result: dict[str, Any] = json.loads(output)
        wrong = {name: result[name] for name in ("errors", "siblings") if result[name]}
        if wrong:
            raise LoadFailed(f"step {line!r} had unexpected results: {wrong}")
        return result

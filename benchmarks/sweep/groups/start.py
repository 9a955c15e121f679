"""The start of the client, of a command, of a cluster and of the DynamoDB emulator."""

import socket
import sys
import time
from collections.abc import Iterator, Sequence

from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.processes import HOST, KVORUM, run, running


def pairs(lab: Lab) -> Iterator[Pair]:
    def python(code: str) -> Job:
        return Job(code, lambda _: run(sys.executable, "-c", code))

    def start_and_stop(command: Sequence[str], port: int) -> None:
        with running(command):
            while True:
                try:
                    return socket.create_connection((HOST, port)).close()
                except ConnectionRefusedError:
                    time.sleep(0.05)

    def up(number: int) -> None:
        with running(lab.up_command(lab.folder / f"data{number}"), "Ready"):
            pass

    yield Pair(python("import kvorum; kvorum.connect; kvorum.Table"), python("import redis"))
    for line in ("--version", "--help"):
        yield Pair(lab.command_job(line), lab.python_start)
    libraries = python("import asyncio, httptools, lmdb, msgspec, uvloop")
    yield Pair(Job("kvorum up: start and stop", up, 3, "node"), libraries)
    emulator = [KVORUM, "dynamodb", f"--listen={HOST}:{lab.dynamodb_port}", f"--port={lab.port}"]
    yield Pair(
        Job(
            "kvorum dynamodb: start and stop", lambda _: start_and_stop(emulator, lab.dynamodb_port)
        ),
        libraries,
    )

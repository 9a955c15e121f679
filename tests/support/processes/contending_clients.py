"""Clients that concurrently change a few keys of an atomic table, and record the history.

``python -m tests.support.processes.contending_clients ADDRESSES CLIENTS`` runs until standard input
is closed. It prints a line of JSON for each finished operation, in the format that
``porcupine/main.go`` reads, with these additional fields:

    row      The log index of the change that the client observed or made.
    leader   The node that responded.

Finally it prints all changes of the table in order, with the kind ``change``. All written values
are distinct. The key ``sum`` holds a number that all clients increment.
"""

import json
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import kvorum
from kvorum.model.records.causal_context import context_clock

TABLE = "seats"
SUM = "sum"
KEYS = ("ann", "ben", "eve")
KINDS = ("get", "put", "create", "swap", "swap", "delete")
PAUSE_SECONDS = 0.05
TIMEOUT_SECONDS = 20.0


def change(table: Any, kind: str, key: str, value: str, found: Any) -> Any:
    """Perform one operation of the given kind."""
    match kind:
        case "get":
            return table.get(key)
        case "put":
            return table.put(key, value)
        case "create":
            return table.put(key, value, if_absent=True)
        case "swap":
            return table.put(key, value, context=found.context)
        case _:
            return table.delete(key)


class ContendingClients:
    """Runs the clients, each in its own thread and with its own connection."""

    def __init__(self, addresses: list[str]) -> None:
        self._addresses = addresses
        self._stopped = threading.Event()
        self._output_lock = threading.Lock()

    def _report(self, **line: Any) -> None:
        with self._output_lock:
            sys.stdout.write(json.dumps(line) + "\n")
            sys.stdout.flush()

    def compete(self, number: int) -> None:
        """Perform random operations until the run ends."""
        random = Random(number)
        count = 0
        with kvorum.connect(self._addresses, timeout_seconds=TIMEOUT_SECONDS) as client:
            table = client.table(TABLE, values=kvorum.TEXT)
            known: dict[str, Any] = {}  # The most recently read state of each key.
            while not self._stopped.wait(PAUSE_SECONDS):
                count += 1
                if random.random() < 0.5:
                    self._do(number, "add", SUM, partial(table.add, SUM), given="1")
                    continue
                key, kind, given = random.choice(KEYS), random.choice(KINDS), f"{number}-{count}"
                if kind == "swap" and key not in known:
                    kind = "get"
                found = known.get(key)
                before = found.value or "" if kind == "swap" else ""
                written = given if kind in ("put", "create", "swap") else ""
                work = partial(change, table, kind, key, given, found)
                seen = self._do(number, kind, key, work, given=written, known=before)
                if isinstance(seen, kvorum.Found):
                    known[key] = seen

    def _do(self, client: int, kind: str, key: str, work: Callable[[], Any], **line: str) -> Any:
        """Perform one operation, print its outcome, and return its result."""
        result: Any = None
        ended, refused, error = 0, False, ""
        began = time.monotonic_ns()
        try:
            result = work()
            ended = time.monotonic_ns()
        except kvorum.Conflict as conflict:
            result, refused, ended = conflict.found, True, time.monotonic_ns()
        except kvorum.OutcomeUnknown as failure:
            error = str(failure)
        except kvorum.KvorumError as failure:
            self._report(kind="failed", key=key, began=began, error=str(failure))
            return None
        is_shown = result is not None and (kind in ("get", "add") or refused)
        self._report(
            client=client,
            kind=kind,
            key=key,
            began=began,
            ended=ended,
            seen=result.value or "" if is_shown else "",
            refused=refused,
            error=error,
            row=context_clock(result.context) if result else 0,
            leader=result.coordinator if result else 0,
            **line,
        )
        return result

    def run(self, clients: int) -> None:
        """Run the clients until standard input is closed, then print the change feed."""
        with kvorum.connect(self._addresses, timeout_seconds=TIMEOUT_SECONDS) as client:
            client.create_table(TABLE, resolution="atomic")
            threads = [
                threading.Thread(target=self.compete, args=(number,)) for number in range(clients)
            ]
            for thread in threads:
                thread.start()
            sys.stdin.read()
            self._stopped.set()
            for thread in threads:
                thread.join()
            table = client.table(TABLE, values=kvorum.TEXT)
            last = {key: table.put(key, "0").index for key in (SUM, *KEYS)}
            for change in table.changes(name="judge"):
                self._report(
                    kind="change", key=change.key, row=change.index, given=change.value or ""
                )
                if last.get(change.key) == change.index:
                    del last[change.key]
                if not last:
                    break


if __name__ == "__main__":
    ContendingClients(sys.argv[1].split(",")).run(int(sys.argv[2]))

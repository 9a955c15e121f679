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


class Rivals:
    """Runs the clients, each in its own thread and with its own connection."""

    def __init__(self, addresses: list[str]) -> None:
        self._addresses = addresses
        self._over = threading.Event()
        self._telling = threading.Lock()

    def _tell(self, **line: Any) -> None:
        with self._telling:
            sys.stdout.write(json.dumps(line) + "\n")
            sys.stdout.flush()

    def compete(self, number: int) -> None:
        """Perform random operations until the run ends."""
        random = Random(number)
        count = 0
        with kvorum.connect(self._addresses, timeout_seconds=TIMEOUT_SECONDS) as client:
            table = client.table(TABLE, values=kvorum.TEXT)
            known: dict[str, Any] = {}  # The most recently read state of each key.
            while not self._over.wait(PAUSE_SECONDS):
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
        answer: Any = None
        ended, refused, error = 0, False, ""
        began = time.monotonic_ns()
        try:
            answer = work()
            ended = time.monotonic_ns()
        except kvorum.Conflict as conflict:
            answer, refused, ended = conflict.found, True, time.monotonic_ns()
        except kvorum.OutcomeUnknown as failure:
            error = str(failure)
        except kvorum.KvorumError as failure:
            self._tell(kind="failed", key=key, began=began, error=str(failure))
            return None
        is_shown = answer is not None and (kind in ("get", "add") or refused)
        self._tell(
            client=client,
            kind=kind,
            key=key,
            began=began,
            ended=ended,
            seen=answer.value or "" if is_shown else "",
            refused=refused,
            error=error,
            row=context_clock(answer.context) if answer else 0,
            leader=answer.coordinator if answer else 0,
            **line,
        )
        return answer

    def run(self, clients: int) -> None:
        """Run ``clients`` clients until standard input is closed, then print the table's change
        feed.
        """
        with kvorum.connect(self._addresses, timeout_seconds=TIMEOUT_SECONDS) as client:
            client.create_table(TABLE, resolution="atomic")
            threads = [
                threading.Thread(target=self.compete, args=(each,)) for each in range(clients)
            ]
            for thread in threads:
                thread.start()
            sys.stdin.read()
            self._over.set()
            for thread in threads:
                thread.join()
            table = client.table(TABLE, values=kvorum.TEXT)
            last = {key: table.put(key, "0").index for key in (SUM, *KEYS)}
            for change in table.changes(name="judge"):
                self._tell(
                    kind="change", key=change.key, row=change.index, given=change.value or ""
                )
                if last.get(change.key) == change.index:
                    del last[change.key]
                if not last:
                    break


if __name__ == "__main__":
    Rivals(sys.argv[1].split(",")).run(int(sys.argv[2]))

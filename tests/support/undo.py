"""Runs ``kvorum undo`` against a continuous backup whose polls the test controls."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any
from unittest.mock import patch

from kvorum.backup.continuous.service import ContinuousBackup, Intervals
from kvorum.cli.backup.undo import command
from kvorum.client.sync_client import Client
from tests.support.command_line import CommandResult, kvorum

POLLS_MAX = 200


class Incident:
    """A backup service, and the last period of bad writes."""

    def __init__(
        self, client: Client, folder: Path, now: Callable[[], datetime], poll_us: int
    ) -> None:
        self.folder = folder
        self.now = now
        intervals = Intervals(poll_us=poll_us, save_us=poll_us)
        self.service = ContinuousBackup(client, folder, now=now, intervals=intervals)
        self.since = self.until = now()

    def close(self) -> None:
        self.service.close()

    def save(self) -> None:
        """Run the service until it has saved a restore point with all writes so far."""
        self.service.step()
        polled = self.now()
        for _ in range(POLLS_MAX):
            self.service.step()
            if self.service.reported is not None and self.service.reported > polled:
                return
        raise AssertionError("the service saves no restore point")

    @contextmanager
    def period(self) -> Iterator[None]:
        """Make the writes of the block the period to undo."""
        self.save()
        self.since = self.now()
        yield
        self.until = self.now()
        self.save()

    def words(self, *options: str) -> list[str]:
        times = ["--since", self.since.isoformat(), "--until", self.until.isoformat()]
        return ["undo", str(self.folder), *times, *options]

    def run(self, *options: str) -> CommandResult:
        """Run an undo. While it waits for the newest writes, the service runs."""
        wait = command.wait_for_log

        def wait_with_service(folder, logged_until, now, pause):
            return wait(folder, logged_until, now, pause and self.service.step)

        with patch.object(command, "wait_for_log", wait_with_service):
            return kvorum(*self.words(*options))

    def history(self, *options: str) -> list[dict[str, Any]]:
        result = kvorum("backup", "history", str(self.folder), "--json", *options)
        assert result.code == 0, result.err
        return [json.loads(line) for line in result.out.splitlines()]

    def lines(self, *options: str) -> list[dict[str, Any]]:
        """Run an undo that must succeed, and return its JSON lines."""
        result = self.run("--yes", "--json", *options)
        assert result.code == 0, result.err
        return [json.loads(line) for line in result.out.splitlines()]

    def undo(self, table: str, *options: str) -> dict[str, str]:
        """Run an undo that must succeed, and return the outcome for each ``key/sort key``."""
        *keys, _ = self.lines("--table", table, *options)
        return {f"{key['key']}/{key['sort_key']}".rstrip("/"): key["outcome"] for key in keys}

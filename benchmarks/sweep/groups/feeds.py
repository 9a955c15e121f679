"""Change feeds and triggers, compared with a consumer group of a Redis stream."""

import asyncio
import http.server
import itertools
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import kvorum
from benchmarks.sweep.lab import Lab, on_redis
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.processes import HOST, KVORUM, run
from benchmarks.sweep.sample_data import take, text_of
from kvorum.triggers import run_trigger


class Webhook(http.server.BaseHTTPRequestHandler):
    """Accepts every call of a trigger."""

    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        pass


def pairs(lab: Lab) -> Iterator[Pair]:
    lab.start_cluster()
    backlog, entry = lab.records // 4, ("XADD", "feed", "*", "value", text_of(100))

    def consume(count: int) -> None:
        while count > 0:
            [(_, entries)] = lab.redis.xreadgroup("group", "me", {"feed": ">"}, 256)
            lab.redis_write(("XACK", "feed", "group", *(name for name, _ in entries)))
            count -= len(entries)

    lab.redis.xgroup_create("feed", "group", mkstream=True)
    add_backlog = partial(lab.redis_write, *[entry] * backlog)
    catch_up = on_redis("XREADGROUP, XACK", lambda _: consume(backlog), backlog, before=add_backlog)

    def add_and_consume(_: int) -> None:
        lab.redis_write(entry)
        consume(1)

    live = on_redis("XADD, XREADGROUP, XACK", add_and_consume)

    numbers = itertools.count()

    def backlog_job(name: str, resolution: str, work: Callable[[Any], object]) -> Pair:
        """Each job gets a table of its own, because a follower makes later writes dearer."""
        table_name = f"feed-{next(numbers)}"
        table = lab.client.table(table_name, values=kvorum.JSON)
        fill = partial(lab.fill, table_name, resolution, backlog)
        return Pair(Job(name, lambda _: work(table), backlog, "record", fill, once=True), catch_up)

    def read_backlog(feed: Any) -> None:
        with feed:
            take(feed, backlog)

    async def read_with_asyncio(method: str, name: str) -> None:
        async with (
            kvorum.aconnect() as client,
            getattr(client.table(name), method)("reader") as feed,
        ):
            for _ in range(backlog):
                await anext(feed)

    def trigger(table: Any, **options: Any) -> None:
        result = run_trigger(table, "trigger", lambda *_: None, until_idle=True, **options)
        assert result.handled == backlog, result

    def command(table: Any, *options: object) -> None:
        arguments = ["trigger", "command", "--table", table.name, "--until-idle", *options]
        run(KVORUM, *arguments, cwd=lab.folder)

    (lab.folder / "handler.py").write_text("def handle(change):\n    pass\n")
    (lab.folder / "hook.key").write_text("whsec_" + "A" * 43 + "=")
    server = lab.stack.enter_context(http.server.ThreadingHTTPServer((HOST, 0), Webhook))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    lab.stack.callback(server.shutdown)
    url = f"http://{HOST}:{server.server_port}/"
    for resolution, method in (("atomic", "changes"), ("lww", "follow")):
        jobs: dict[str, Callable[[Any], object]] = {
            f"{method}(), backlog": lambda table: read_backlog(getattr(table, method)("reader")),
            f"{method}(), backlog, asyncio": lambda table: asyncio.run(
                read_with_asyncio(method, table.name)
            ),
            f"run_trigger, {resolution}": trigger,
            f"run_trigger, {resolution}, Lambda": partial(trigger, format="lambda"),
            f"kvorum trigger --call, {resolution}": lambda table: command(
                table, "--call", "handler:handle"
            ),
            f"kvorum trigger --url, {resolution}": lambda table: command(
                table, "--url", url, "--secret-file", "hook.key"
            ),
        }
        for name, work in jobs.items():
            yield backlog_job(name, resolution, work)
        table = lab.client.table(resolution)
        with getattr(table, method)("live") as feed:
            write = partial(table.set, value=text_of(100))
            yield Pair(
                Job(f"set, then {method}() delivers it", lambda n: (write(f"k{n}"), next(feed))),
                live,
            )

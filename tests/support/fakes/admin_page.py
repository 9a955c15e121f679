"""A fake admin port that serves the real page with generated data.

It shows the page a cluster that is too large to start in a test, or a state that takes too long to
reach. ``tests/unit/api/admin/test_page_fake.py`` checks its responses against the OpenAPI document
of the real port, so that a field added to the API cannot be forgotten here.
"""

import asyncio
import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from random import Random
from typing import Any, Final, cast
from urllib.parse import urlsplit

from kvorum.api.admin.origin_check import SECURITY_HEADERS
from kvorum.api.admin.routes import PAGES, ROUTES
from kvorum.base.counters import DURATION_BOUNDS, MEANINGS
from kvorum.status.repairs import TO_DO, WORK

Json = dict[str, Any]

PARTITIONS: Final = 1024
SECOND_US: Final = 1_000_000


class FakeCluster:
    """Generates the API responses of ``node-1`` in a cluster under load.

    With ``unstable``, random nodes fail and recover between polls, so that most of the page changes
    every time. Tests can replace fields of the overview through ``overview_changes``.
    """

    def __init__(self, nodes: int, *, unstable: bool = False) -> None:
        self.polls = 0
        self.overview_changes: Json = {}
        self.places: dict[str, Json] = {}  # Changes to the topology's members, by name.
        self.consumers: list[Json] = []
        self.failures_per_poll = 0
        self._unstable = unstable
        self._random = Random(100)
        self._names = [f"node-{number}" for number in range(1, nodes + 1)]
        self._owners = [self._random.sample(range(1, nodes + 1), 3) for _ in range(PARTITIONS)]
        self._histograms = {name: [0] * (len(DURATION_BOUNDS) + 1) for name in self._names}
        self._failures = 0
        self.routes = {
            "/api/about": self._about,
            "/api/topology": self._topology,
            "/api/overview": self._overview,
            "/api/repairs": self._repairs,
            "/api/history": self._history,
            "/api/tables": list,
            "/api/consumers": lambda: self.consumers,
            "/api/events": list,
        }

    def _about(self) -> Json:
        return {
            "node": "node-1",
            "software": "kvorum 1",
            "counters": MEANINGS,
            "duration_bounds_us": list(DURATION_BOUNDS),
        }

    def _topology(self) -> Json:
        members = [
            {
                "id": number,
                "name": name,
                "address": f"10.0.0.{number}:7401",
                "zone": f"z{number % 3}",
                "region": "home",
                "state": "",
                "machine": name,
            }
            | self.places.get(name, {})
            for number, name in enumerate(self._names, 1)
        ]
        return {
            "cluster": "00" * 8,
            "epoch": 1,
            "n": 3,
            "members": members,
            "partitions": self._owners,
        }

    def _overview(self) -> Json:
        self.polls += 1
        self._failures += self.failures_per_poll
        states = ("alive", "suspect", "dead") if self._unstable else ("alive",)
        return {
            "at_us": time.time_ns() // 1000,
            "topology_epoch": 1,
            "margin": {"text": "", "lacking": 0},
            "crowded_partitions": 0,
            "partitions_sharing_machine": 0,
            "network_partitions": [],
            "moves": self._moves(),
            "regions": [],
            "regions_text": "",
            "outages": [],
            "unavailable_tables": {},
            "unreadable_tables": {},
            "unwritable_tables": {},
            "restorable": None,
            "backup": {"ended": 0, "due": 0, "incomplete_ended": 0, "missing_regions": []},
            "believes": {
                name: {"belief": self._random.choice(states), "for_us": 10**7, "incarnation": 0}
                for name in self._names[1:]
            },
            "nodes": {name: self._node(name) for name in self._names},
        } | self.overview_changes

    def _moves(self) -> Json:
        return {
            "joining": self._names[-1:] if self._unstable else [],
            "leaving": [],
            "awaited": [],
            "irreplaceable": [],
            "receiving": [],
            "stalled": [],
            "unreachable_owners": [],
            "catch_up_awaits": [],
            "unwritable": [],
            "limited_by": "",
            "paused": [],
            "coming": 31 if self._unstable else 0,
            "filled": 0,
            "records_coming": 0,
            "records_arrived": 0,
            "missing": 0,
            "kept": 0,
            "seconds": 0,
            "text": "31 replicas are moving" if self._unstable else "",
        }

    def _node(self, name: str) -> Json:
        if self._unstable and self._random.random() < 0.05:
            return {
                "answers": False,
                "state": "no answer",
                "problems": ["Connection refused"],
                "command": f"kvorum serve --name {name} --data /var/lib/kvorum/{name}",
            }
        histogram = self._histograms[name]
        for bucket in range(len(histogram)):
            histogram[bucket] += self._random.randrange(100)
        faults = ["gets no responses from node-7"] if self._unstable and self.polls % 2 else []
        return {
            "answers": True,
            "state": "has trouble" if faults else "up",
            "problems": faults,
            "faults": faults,
            "is_cut_off": False,
            "is_isolated": False,
            "is_available": True,
            "admin_address": "",
            "writable": True,
            "engine": "lmdb",
            "volatile": False,
            "software": "kvorum 1",
            "uptime_us": self.polls * SECOND_US,
            "start_count": 1,
            "partitions_owned": 31,
            "partitions_behind": self.polls % 3 if self._unstable else 0,
            "partitions_led": 0,
            "in_flight": self._random.randrange(99),
            "overlay_bytes": self._random.randrange(1 << 24),
            "records": 9**7,
            "records_aside": 0,
            "rollback_detected": 0,
            "used_bytes": 9**9,
            "disk_free_bytes": 9**11,
            "memory_bytes": 9**8,
            "queued_bytes": self._random.randrange(1 << 20),
            "clock_offset_us": 30,
            "counters": dict.fromkeys(MEANINGS, self.polls * 7),
            "operations": [
                [table, operation, self._failures, 0, histogram]
                for table in ("default", "carts", "sessions", "profiles")
                for operation in ("get", "put", "delete")
            ],
        }

    def _history(self) -> Json:
        now = int(time.time()) // 10 * 10
        fields = ("gets", "puts", "deletes", "failed", "median_us", "p99_us")
        samples = [
            {"at_us": start * SECOND_US} | {field: self._random.randrange(9999) for field in fields}
            for start in range(now - 3600, now, 10)
        ]
        return {"seconds": 10, "without": [], "samples": samples}

    def _repairs(self) -> Json:
        hints = [
            {"keeper": name, "owner": "node-1", "hints": 9, "bytes": 99, "oldest_us": 10**9}
            for name in self._names
            if self._unstable
        ]
        backlog = self._random.randrange(9) if self._unstable else 0
        return {
            "at_us": time.time_ns() // 1000,
            "hints": 9 * len(hints),
            "hint_bytes": 99 * len(hints),
            "hints_oldest_us": 10**9 if hints else 0,
            "owed": hints,
            "owed_left_out": 9800 if hints else 0,
            # Replicas differ in any cluster that is being written to.
            "differ": [{"node": name, "peer": "node-1"} for name in self._names[1:]],
            "differ_left_out": 0,
            "to_do": {name: dict.fromkeys(TO_DO, backlog) for name in self._names},
            "work": {kind: dict.fromkeys(names, self.polls * 7) for kind, names in WORK.items()},
        }


@contextmanager
def serve_admin_page(cluster: FakeCluster) -> Iterator[str]:
    """Serve the page and the API responses of ``cluster`` on loopback. Yields the page's URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path = urlsplit(self.path).path
            if path in PAGES:
                page = asyncio.run(ROUTES[path]["GET"].answer(*cast(Any, (None, None))))
                body, fields = page.body, page.fields
            else:
                body = json.dumps(cluster.routes[path]()).encode()
                fields = b"Content-Type: application/json\r\n"
            head = b"HTTP/1.0 200 OK\r\n%bContent-Length: %d\r\n" % (
                fields + SECURITY_HEADERS,
                len(body),
            )
            # The browser may be closed in the middle of a request when the test ends.
            with suppress(ConnectionError):
                self.wfile.write(head + b"\r\n" + body)

        def log_message(self, *_: object) -> None:
            """Keep the access log out of the test output."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = False
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}/"
        finally:
            server.shutdown()
            thread.join()

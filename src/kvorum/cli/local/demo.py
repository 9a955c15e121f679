"""``kvorum demo``: what the store is for, shown on three real processes in about a minute.

Every step is checked: whatever was acknowledged must be there in the end, read through the node
that was killed, or the demo fails. Nothing is staged; the figures in the closing table are what
happened.

A node that gets no processor answers too late, so a request may be refused for want of owners, or
its outcome be in doubt. That does not fail the demo: it is repeated for a minute (``insist``).
"""

import gzip
import json
import shutil
import signal
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Annotated, Final

from kvorum.admin.rebalance_progress import replicas_in_transit
from kvorum.cli.framework.output import BOLD, GREEN, RED, Styled, out, shown
from kvorum.cli.local.initial_topology import FIRST_PORT, HOST, local_topology
from kvorum.cli.node.child_processes import PORT_MAX, LocalCluster, port_problem
from kvorum.cli.tools.load_generator import Histogram
from kvorum.client.inspection_results import answers_in
from kvorum.client.net.addresses import Address
from kvorum.client.sync_client import Client, Table
from kvorum.errors import CommandFailed, KvorumError
from kvorum.retry import Patience, insist
from kvorum.wire.messages import StatusAnswer

CITIES_FILE: Final = Path(__file__).with_name("cities.jsonl.gz")  # made by scripts/cities.py

VICTIM: Final = "c"  # the node that is killed
NEWCOMER: Final = "d"  # the node that joins
CITIES: Final = "cities"  # the tables
VISITS: Final = "visits"
CART: Final = "cart of alice"
CHUNK: Final = 500  # gets that one call pipelines
SAMPLES: Final = 1_000  # single requests whose latency is told
AT_ONCE: Final = 20  # writes between two looks at the node that joins
REQUEST_SECONDS: Final = 60.0  # for one request: a busy machine is slow, and no reason to fail
PATIENCE_SECONDS: Final = 120.0  # in which not one more record comes to a node that lacks some
LOOK_SECONDS: Final = 0.1  # between two looks, which cost the nodes time too


def demo(
    keep: Annotated[bool, "--keep", "Keep the cluster's directory, and say where it is."] = False,
    records: Annotated[
        int | None, "--records N", "Load only so many of the cities.", {"min": 100, "hidden": True}
    ] = None,
) -> None:
    """Show a cluster of three processes that takes writes while one of them is killed.

    Loads 34,006 cities, kills a node in the middle, restarts it, and reads everything back through
    it. Then a fourth node joins while writes go on. Exit code 1 if any acknowledged write is
    missing or differs; data and logs are kept then.
    """
    cities = _cities(records)
    folder = Path(mkdtemp(prefix="kvorum-demo-"))
    port = _free_port()
    topology = local_topology(folder, 3, "lmdb", port, 256)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Nothing is left behind then, too.
    try:
        with LocalCluster(topology, folder, "lmdb") as cluster:
            Story(cluster, cities).tell()
    except KvorumError as error:
        keep = True
        raise CommandFailed(f"{error}\nThe nodes' data and logs are in {folder}") from error
    finally:
        if not keep:
            shutil.rmtree(folder, ignore_errors=True)
    if keep:
        out.note(f"kept; to go on with it: kvorum up --data {folder} --port {port}")


def _cities(records: int | None) -> list[tuple[str, bytes]]:
    """Return keys and JSON values."""
    lines = gzip.decompress(CITIES_FILE.read_bytes()).splitlines()[:records]
    return [(f"city/{json.loads(line)['geonameid']}", line) for line in lines]


def _free_port() -> int:
    """Return the first of four ports in a row that are free: the usual ones, if they are."""
    for first in range(FIRST_PORT, PORT_MAX, 10):
        if not any(port_problem("", HOST, port) for port in range(first, first + 4)):
            return first
    raise CommandFailed(f"no four ports in a row are free from {FIRST_PORT} on")


@dataclass
class Figures:
    """The figures of a demo, as ``--json`` prints them."""

    acknowledged: int = 0
    while_down: int = 0
    on_disk: int = 0
    refused: int = 0  # for good, as are those that are unknown: the demo fails then
    unknown: int = 0
    lost: int = 0
    differing: int = 0
    puts_per_second: float = 0.0
    gets_per_second: float = 0.0
    latency: dict[str, dict[str, int]] = field(default_factory=dict)
    siblings: int = 0
    read_first: int = 0  # through the victim, as soon as it was back
    read_first_lacked: int = 0  # of these, by its own copies, just before they were read
    read_first_mended: int = 0  # of these, by reading them
    missed: int = 0  # of the others, by the victim, when they were first looked at
    whole_seconds: float = 0.0
    exchanged: int = 0
    handed_home: int = 0
    read_repairs: int = 0
    own_repairs: int = 0
    joined_copies: int = 0  # that the fourth node owns
    joined_records: int = 0  # that it has, about
    joined_seconds: float = 0.0  # from its start until then
    while_joining: int = 0  # writes acknowledged meanwhile
    seconds: float = 0.0


class Story:
    """The demo's steps, in the order in which they are told."""

    def __init__(self, cluster: LocalCluster, cities: list[tuple[str, bytes]]) -> None:
        self.cluster = cluster
        self.cities = dict(cities)
        self.figures = Figures()
        self.steps = 0
        self.cart = b""
        self.before: dict[str, int] = {}  # what the nodes had counted when the victim was back

    def step(self, text: str) -> None:
        self.steps += 1
        out.line()
        out.line(Styled(f"{self.steps}. {text}", BOLD))

    def tell(self) -> None:
        """Tell the whole story; raise ``CommandFailed`` if a write was lost."""
        began = time.monotonic()
        self.step("Start three nodes, each a process of its own with its data on disk")
        self.cluster.start()
        self.cluster.wait_until_ready(out.progress)
        with Client(self.cluster.addresses, timeout_seconds=REQUEST_SECONDS) as client:
            client.create_table(CITIES)
            self.load(client.table(CITIES))
            self.time_requests(client.table(CITIES))
            self.share_a_cart()
            self.bring_back(client)
            self.read_back(client)
            self.grow(client)
        self.figures.seconds = time.monotonic() - began
        self.close()

    def load(self, rows: Table) -> None:
        half = len(self.cities) // 2
        self.step(f"Load {len(self.cities):,} cities; kill node {VICTIM} in the middle (SIGKILL)")

        def feed() -> Iterator[tuple[str, bytes]]:
            for number, city in enumerate(self.cities.items()):
                if number == half:
                    self.cluster.processes[VICTIM].kill()
                    out.line(Styled(f"   node {VICTIM} killed, with writes under way", RED))
                yield city
                out.count(number)

        figures, start = self.figures, time.perf_counter()
        # A put whose outcome is in doubt, because the node it was sent to has just died, is
        # sent to another one under the same id; so it is one write all the same.
        results = rows.put_many(feed(), retry=True, return_exceptions=True)
        for (key, value), result in zip(self.cities.items(), results, strict=True):
            if isinstance(result, KvorumError):
                result = insist(partial(rows.put, key, value, retry=True), REQUEST_SECONDS)
            figures.acknowledged += 1
            figures.on_disk += result.on_disk > 0
        figures.while_down = len(self.cities) - half
        seconds = time.perf_counter() - start
        figures.puts_per_second = len(self.cities) / seconds
        say(
            f"{figures.acknowledged:,} writes acknowledged in {seconds:.1f} s, "
            f"{figures.while_down:,} of them after the kill; failed: 0"
        )

    def time_requests(self, rows: Table) -> None:
        self.step("Time single requests, one after the other, with a node missing")
        gets, puts = Histogram(), Histogram()
        for key, value in list(self.cities.items())[:SAMPLES]:
            start = time.perf_counter()
            found = insist(partial(rows.get, key), REQUEST_SECONDS)
            middle = time.perf_counter()
            insist(
                partial(rows.put, key, value, context=found.context, retry=True), REQUEST_SECONDS
            )
            gets[int((middle - start) * 1_000_000)] += 1
            puts[int((time.perf_counter() - middle) * 1_000_000)] += 1
        for name, measured in (("get", gets), ("put", puts)):
            latency = {f"p{each:g}_us": measured.percentile(each) for each in (50.0, 99.0, 99.9)}
            self.figures.latency[name] = latency
            median, p99, most = (f"{each / 1000:.2f} ms" for each in latency.values())
            say(f"{name}: median {median}, p99 {p99}, p99.9 {most}")

    def share_a_cart(self) -> None:
        self.step("Let two clients edit one shopping cart at the same time")
        first, second = (name for name in self.cluster.processes if name != VICTIM)
        with self.only(first) as one, self.only(second) as other:
            carts = one.table("default")
            carts.put(CART, b'["book"]')
            seen = carts.get(CART).context
            carts.put(CART, b'["book", "pen"]', context=seen)
            other.table("default").put(CART, b'["book", "lamp"]', context=seen)
            both = carts.get(CART)
            say(f"both are kept: {' and '.join(map(shown, both.values))}")
            self.figures.siblings = len(both.values)
            if len(both.values) != 2:
                raise CommandFailed(f"two concurrent edits left {len(both.values)} values, not 2")
            items = dict.fromkeys(item for value in both.values for item in json.loads(value))
            self.cart = json.dumps(list(items)).encode()
            carts.put(CART, self.cart, context=both.context)
            say(f"merged: {shown(self.cart)}")

    def bring_back(self, client: Client) -> None:
        """Start the victim, and see how it gets what it missed: by reads, and without any."""
        figures = self.figures
        self.step(f"Start node {VICTIM} again, which has missed {figures.while_down:,} cities")
        self.cluster.processes[VICTIM].start()
        self.cluster.wait_until_ready(out.progress)
        back_at, self.before = time.perf_counter(), self.counted(client)
        keys = list(self.cities)
        first = keys[-min(CHUNK, len(keys) // 4) :]  # before exchange brings them
        figures.read_first = len(first)
        figures.read_first_lacked = len(self.not_held(client, first))
        with self.only(VICTIM) as victim:
            self.compare(victim.table(CITIES), {key: self.cities[key] for key in first})
        # One that was asked for again, as it took long, may have been mended twice.
        mended = self.counted(client)["own"] - self.before["own"]
        figures.read_first_mended = min(mended, figures.read_first_lacked)
        say(
            f"{len(first)} cities read through it at once: it lacked {figures.read_first_lacked}, "
            "so others answered"
        )
        missing = self.not_held(client, keys[: -len(first)])
        figures.missed = len(missing)
        missing += first
        patience = Patience(PATIENCE_SECONDS)
        while missing := self.not_held(client, missing):
            out.progress(f"{len(missing):,} cities are yet to come home")
            if patience.is_over(len(missing)):
                raise CommandFailed(
                    f"node {VICTIM} still lacks {len(missing)} records, and for "
                    f"{PATIENCE_SECONDS:.0f} s none has come"
                )
            time.sleep(LOOK_SECONDS)
        figures.whole_seconds = time.perf_counter() - back_at
        now = self.counted(client)
        figures.exchanged, figures.handed_home = now["exchange_sent"], now["hints_handed"]
        say(
            f"it has all {figures.whole_seconds:.1f} s after its return: the owners compare hash "
            "trees, and send what is missing"
        )

    def read_back(self, client: Client) -> None:
        self.step(f"Read every city back through node {VICTIM}, and compare")
        start = time.perf_counter()
        figures = self.figures
        with self.only(VICTIM) as victim:
            self.compare(victim.table(CITIES), self.cities)
            figures.gets_per_second = len(self.cities) / (time.perf_counter() - start)
            self.compare(victim.table("default"), {CART: self.cart})
        now = self.counted(client)
        figures.read_repairs = now["read_repairs"] - self.before["read_repairs"]
        figures.own_repairs = now["own"] - self.before["own"]
        say(f"missing: {figures.lost}, differing: {figures.differing}")

    def grow(self, client: Client) -> None:
        """Let a fourth node join, and write until it owns its share of everything."""
        self.step("A fourth node joins, and writes go on")
        client.create_table(VISITS)
        figures, began = self.figures, time.perf_counter()
        last = self.cluster.processes[VICTIM].member
        node = self.cluster.add_node(NEWCOMER, Address(last.host, last.port + 1))
        written: dict[str, bytes] = {}
        patience = Patience(PATIENCE_SECONDS)
        while not figures.joined_copies:
            node.check()
            some = {f"visit/{len(written) + each}": b"%d" % each for each in range(AT_ONCE)}
            insist(
                partial(client.table(VISITS).put_many, some.items(), retry=True), REQUEST_SECONDS
            )
            written |= some
            time.sleep(LOOK_SECONDS)
            topology = client.learn_topology()
            answer = client.statuses().get(NEWCOMER)
            if isinstance(answer, StatusAnswer):
                figures.joined_records = answer.records
            moving = replicas_in_transit(topology)
            out.progress(f"{figures.joined_records:,} records have come, {moving} copies move")
            if patience.is_over((topology.epoch, figures.joined_records)):
                raise CommandFailed(
                    f"{moving} copies have yet to move, and for {PATIENCE_SECONDS:.0f} s "
                    f"nothing has come to node {NEWCOMER}"
                )
            if not any(entry.others for entry in topology.partitions):
                ids = {each.id for each in topology.members if each.name == NEWCOMER}
                owners = [owner for entry in topology.partitions for owner in entry.owners]
                figures.joined_copies = sum(owner in ids for owner in owners)
        figures.joined_seconds = time.perf_counter() - began
        figures.while_joining = len(written)
        say(
            f"{figures.joined_seconds:.1f} s after its start it owns {figures.joined_copies} of "
            f"{len(owners)} copies; {len(written):,} writes meanwhile, none failed"
        )
        with self.only(NEWCOMER) as newcomer:
            self.compare(newcomer.table(VISITS), written)
        self.cluster.save_topology()

    def close(self) -> None:
        """Print the figures; raise ``CommandFailed`` if a write was lost."""
        figures = self.figures
        lost = figures.lost + figures.differing
        out.json(asdict(figures))
        out.line()
        rows = {
            "acknowledged writes": f"{figures.acknowledged:,}",
            "lost": Styled(str(lost), RED if lost else GREEN),
            "writes per second": f"{figures.puts_per_second:,.0f}",
            "reads per second, through the restarted node": f"{figures.gets_per_second:,.0f}",
            "seconds in all": f"{figures.seconds:.0f}",
        }
        out.table(["", ">"], list(rows.items()))
        out.line()
        if lost:
            raise CommandFailed(
                f"{figures.lost} acknowledged writes are missing and {figures.differing} differ"
            )
        say("No acknowledged write was lost. To keep a cluster running: kvorum up")
        say("Cities: GeoNames (geonames.org), CC BY 4.0, shortened.")

    def only(self, name: str) -> Client:
        """Return a client that talks to one node alone."""
        address = self.cluster.processes[name].address
        return Client(address, only_given=True, timeout_seconds=REQUEST_SECONDS)

    def compare(self, rows: Table, expected: dict[str, bytes]) -> None:
        """Read what was acknowledged, and count what is missing or differs."""
        for start, keys in chunks(expected):
            out.count(start)
            answers = rows.get_many(keys, return_exceptions=True)
            for key, found in zip(keys, answers, strict=True):
                if isinstance(found, KvorumError):
                    found = insist(partial(rows.get, key), REQUEST_SECONDS)
                if not found.values:
                    self.figures.lost += 1
                elif not is_only(found.values, expected[key]):
                    self.figures.differing += 1

    def not_held(self, client: Client, keys: Iterable[str]) -> list[str]:
        """Return which cities the victim's own copies lack; asking repairs nothing."""
        return [
            key
            for _, chunk in chunks(keys)
            for key, copy in zip(
                chunk, client.local_get_many(CITIES, chunk, node=VICTIM), strict=True
            )
            if not is_only(copy.values, self.cities[key])
        ]

    def counted(self, client: Client) -> dict[str, int]:
        """Return what all nodes have counted, and as ``own`` the victim's repairs of its copies."""
        names = ("exchange_sent", "hints_handed", "read_repairs")
        answers = answers_in(client.statuses())
        sums = {name: sum(each.counters[name] for each in answers.values()) for name in names}
        return sums | {"own": answers[VICTIM].counters["own_repairs"] if VICTIM in answers else 0}


def say(text: str) -> None:
    out.line(f"   {text}")


def chunks(keys: Iterable[str]) -> Iterator[tuple[int, list[str]]]:
    """Divide keys into lists that one call may have; yield each with the number of those before."""
    whole = list(keys)
    for start in range(0, len(whole), CHUNK):
        yield start, whole[start : start + CHUNK]


def is_only(values: tuple[bytes, ...], value: bytes) -> bool:
    """Return whether a key has this value and no other.

    Perhaps twice: a put that was under way when its node was killed is sent to another one. Both
    may have written it, and if it was rewritten before the killed node came back with its own,
    that one is a sibling.
    """
    return bool(values) and all(each == value for each in values)

"""The manual's programs are safe to copy: many workers can run them, and settings can change.

Each program is taken from its page or from ``examples/``, and runs unchanged on a simulated
cluster. The workers' clock is fixed, so that all their events have the same time.
"""

import ast
import builtins
import random
import re
import runpy
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from textwrap import dedent
from types import SimpleNamespace
from typing import Any

import pytest

import kvorum
from kvorum.testing import Cluster
from tests.support.manual_programs import MANUAL, ROOT
from tests.support.simultaneous_calls import call_together

WORKERS = 20
PROGRAM = re.compile(r"^```python\n(.*?)^```$", re.M | re.S)


def programs_of(page: str) -> dict[str, str]:
    """Return the programs of a page by the headings above them."""
    programs = {}
    for section in re.split(r"^##+ ", page, flags=re.M):
        if found := PROGRAM.findall(section):
            (programs[section.partition("\n")[0]],) = found
    return programs


PROGRAMS = {
    **programs_of(MANUAL.read_text(encoding="utf-8")),
    "README": PROGRAM.findall((ROOT / "README.md").read_text(encoding="utf-8"))[0],
    **{
        name: (ROOT / "examples" / name).read_text(encoding="utf-8")
        for name in ("job_queue.py", "leaderboard.py", "leader_election.py")
    },
}


class Service:
    """Runs programs as the workers of a service, which connect to different nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.operator = cluster.client()
        self.runs = 0
        self.printed: list[str] = []  # The lines of all runs, in the order of printing.
        now, ids = cluster.time_ns(), count()
        self._modules = {
            "time": SimpleNamespace(time=lambda: now / 1e9, time_ns=lambda: now),
            # These repeat in every run of a test, like the cluster's own random choices.
            "random": random.Random(1),
            "uuid": SimpleNamespace(uuid4=lambda: f"id-{next(ids)}"),
            "secrets": SimpleNamespace(token_urlsafe=lambda: f"token-{next(ids)}"),
        }

    def run(self, programs: list[str]) -> None:
        """Start one worker for each program at the same time, and wait for all of them."""
        call_together([partial(self._work, text, "abc"[n % 3]) for n, text in enumerate(programs)])
        self.runs += len(programs)

    def _work(self, program: str, node: str) -> None:
        connect = partial(kvorum.connect, self.cluster.address(node))
        library = SimpleNamespace(**{name: getattr(kvorum, name) for name in kvorum.__all__})
        library.connect = connect
        modules = self._modules | {"kvorum": library}

        def import_module(name: str, *arguments: Any) -> Any:
            return modules.get(name) or __import__(name, *arguments)

        names = vars(builtins) | {"__import__": import_module, "print": self._print}
        exec(program, {"__name__": "__main__", "__builtins__": names})

    def _print(self, *values: object) -> None:
        self.printed.append(" ".join(map(str, values)))
        self.cluster.sleep(0.001)  # Printing stands for work, during which other workers run.

    def table(self, name: str) -> kvorum.Table:
        return self.operator.table(name, values=kvorum.JSON)

    def seconds_left(self, table: str, key: str) -> float:
        expiry = self.operator.table(table).get(key).expires_at
        assert expiry is not None, f"{key} never expires"
        return expiry.timestamp() - self.cluster.time()


@pytest.fixture
def service() -> Iterator[Service]:
    with Cluster() as cluster:
        yield Service(cluster)


# Each check states what must be true after any number of runs of one program.


def check_cart(service: Service) -> None:
    assert dict(service.operator.maps("carts")["alice"]) == {"book": 2, "lamp": 1}


def check_readme(service: Service) -> None:
    assert dict(service.operator.maps("carts")["alice"]) == {"book": 2}


def check_sessions(service: Service) -> None:
    assert service.printed == ["{'user': 'alice'}"] * service.runs
    tokens = list(service.operator.table("web_sessions").keys())
    assert len(tokens) == service.runs
    assert all(1700 < service.seconds_left("web_sessions", token) <= 3600 for token in tokens)


def check_counter(service: Service) -> None:
    assert service.operator.counters("views")["index.html"].read() == 3 * service.runs


def check_history(service: Service) -> None:
    items = Counter(order.value for order in service.table("orders").range("alice"))
    assert items == dict.fromkeys(("book", "pen", "lamp"), service.runs)


def check_unique_names(service: Service) -> None:
    assert service.printed == ["taken by {'city': 'Bern'}"] * (2 * service.runs - 1)


def check_rate_limit(service: Service) -> None:
    """Each run makes four requests in one minute, and one request in the next."""
    first_minute = [ast.literal_eval(line) for line in service.printed if line.startswith("[")]
    assert sum(map(sum, first_minute)) == service.printed.count("True") == 3


def check_cache(service: Service) -> None:
    assert service.printed == ["25"] * service.runs
    assert 200 < service.seconds_left("prices", "lamp") <= 600


def check_lock(service: Service) -> None:
    assert service.printed == ["pack", "send"] * service.runs


def check_own_writes(service: Service) -> None:
    assert service.printed == ["{'city': 'Bern'}"] * service.runs


def check_siblings(service: Service) -> None:
    notes = service.table("default").get("todo").values
    assert {line for note in notes for line in note} == {"buy milk", "call Ben"}


def check_queue(service: Service) -> None:
    assert Counter(service.printed) == {"welcome ann": service.runs, "welcome ben": service.runs}
    assert list(service.table("jobs").range("mail")) == []


def check_leaderboard(service: Service) -> None:
    assert service.printed == ["{'ann': 1200, 'ben': 700}"] * service.runs


def check_election(service: Service) -> None:
    assert 2 <= len(service.printed) < 2 * service.runs
    assert service.operator.lock("leader").acquire(blocking=False), "the leader has resigned"


CHECKS: dict[str, Callable[[Service], None]] = {
    "Shopping cart": check_cart,
    "Web sessions": check_sessions,
    "Counters": check_counter,
    "Histories and time series": check_history,
    "Unique names": check_unique_names,
    "Rate limits": check_rate_limit,
    "Caches": check_cache,
    "Locks": check_lock,
    "Read your own writes": check_own_writes,
    "Merge siblings yourself": check_siblings,
    "README": check_readme,
    "job_queue.py": check_queue,
    "leaderboard.py": check_leaderboard,
    "leader_election.py": check_election,
}


def test_every_program_has_a_check() -> None:
    assert set(CHECKS) == set(PROGRAMS)


@pytest.mark.long
@pytest.mark.parametrize("name", CHECKS)
def test_workers_that_start_at_once_get_the_right_result(service: Service, name: str) -> None:
    service.run([PROGRAMS[name]] * WORKERS)
    CHECKS[name](service)


def change_every_setting(operator: kvorum.Client) -> None:
    for table in operator.tables():
        changes: dict[str, Any] = {"max_siblings": 500, "max_record_bytes": 100_000}
        if table.resolution != "atomic":
            changes |= {"r": 3, "w": 3, "durability": "all", "sloppy": False, "sloppy_reads": False}
        if table.resolution != "counter":
            changes["ttl_seconds"] = 777
        operator.set_table(table.name, limits={"requests": 100_000}, **changes)


@pytest.mark.long
@pytest.mark.parametrize("name", CHECKS)
def test_workers_restart_after_an_operator_has_changed_the_settings(
    service: Service, name: str
) -> None:
    service.run([PROGRAMS[name]])
    change_every_setting(service.operator)
    changed = {table.name: table.options for table in service.operator.tables()}
    service.run([PROGRAMS[name]] * WORKERS)
    CHECKS[name](service)
    assert {table.name: table.options for table in service.operator.tables()} == changed


def with_doubled_settings(program: str) -> str:
    setting = r"\b(ttl_seconds|r)=(\d+)"
    return re.sub(setting, lambda match: f"{match[1]}={2 * int(match[2])}", program)


@pytest.mark.long
@pytest.mark.parametrize(
    "name", [name for name, text in PROGRAMS.items() if with_doubled_settings(text) != text]
)
def test_old_and_new_workers_run_together_after_a_setting_was_changed_in_the_code(
    service: Service, name: str
) -> None:
    old = PROGRAMS[name]
    service.run([old])
    service.run([old, with_doubled_settings(old)] * (WORKERS // 2))
    CHECKS[name](service)


@pytest.mark.parametrize(
    ("name", "table"), [("Caches", "prices"), ("Web sessions", "web_sessions")]
)
def test_values_expire_also_in_a_table_whose_settings_were_never_set(
    service: Service, name: str, table: str
) -> None:
    service.run([PROGRAMS[name]] * 3)
    assert service.operator.create_table(table).ttl_seconds == 0
    assert list(service.operator.table(table).keys())
    service.cluster.later(1801)
    assert list(service.operator.table(table).keys()) == []


def test_stock_is_never_sold_twice(service: Service) -> None:
    (sale,) = re.findall(r"`(stock\.add\(.*?\))`", MANUAL.read_text(encoding="utf-8"))
    service.operator.create_table("stock", resolution="atomic")
    service.table("stock").add("lamp", 7)

    def sell(node: str) -> bool:
        with suppress(kvorum.Conflict):
            eval(sale, {"stock": service.cluster.client(node).table("stock")})
            return True
        return False

    assert sum(call_together([partial(sell, "abc"[n % 3]) for n in range(WORKERS)])) == 7
    assert service.table("stock")["lamp"] == 0


def test_only_one_worker_is_the_leader(service: Service) -> None:
    is_leader = runpy.run_path(str(ROOT / "examples" / "leader_election.py"))["is_leader"]
    locks = [service.cluster.client("abc"[n % 3]).lock("leader") for n in range(WORKERS)]
    assert sum(call_together([partial(is_leader, lock) for lock in locks])) == 1


def test_no_program_creates_a_table_with_a_setting_that_can_change() -> None:
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    programs = [text for page in pages for text in PROGRAM.findall(page.read_text("utf-8"))]
    programs += [path.read_text("utf-8") for path in (ROOT / "examples").glob("*.py")]
    creations = [
        node
        for program in programs
        for node in ast.walk(ast.parse(dedent(program)))
        # boto3's method of the same name takes only keyword arguments.
        if isinstance(node, ast.Call) and node.args
        if getattr(node.func, "attr", "") == "create_table"
    ]
    assert len(creations) > 10
    for call in creations:
        assert [keyword.arg for keyword in call.keywords] == ["resolution"], ast.unparse(call)

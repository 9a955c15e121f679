"""A running program: its clients, its tables, and the steps that its threads perform.

``Program`` does not know whether its cluster is simulated. A subclass provides the clock, the
threads, the clients and the commands.
"""

from abc import ABC, abstractmethod
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from random import Random

import kvorum
from kvorum.simulator.exemptions import Exemption
from tests.support.api_model.caller import Caller, LiveTable
from tests.support.api_model.calls import NATIVE
from tests.support.api_model.calls.all_steps import STEPS
from tests.support.api_model.calls.dynamodb import create_item_table, scan
from tests.support.api_model.calls.keys import read_record
from tests.support.api_model.calls.listings import list_records
from tests.support.api_model.calls.sequences import fill, write_record
from tests.support.api_model.calls.tables import create_table
from tests.support.api_model.cases import AllCases
from tests.support.api_model.encodings import ENCODINGS
from tests.support.api_model.model.atomic import SearchTooLong
from tests.support.api_model.model.bounds import PROMPT_US
from tests.support.api_model.model.history import NEVER, REPLICATION_US, SECOND, Mismatch
from tests.support.api_model.model.tables import RECORD_KEYS
from tests.support.api_model.plans import type_of

POLL_US = SECOND // 10
# The end of a kind of work that runs its step in all cases; see ``tours.py``.
ALL_CASES = "*"
TOUR_RUNS_MAX = 100


class CommandError(kvorum.KvorumError):
    """A command has exited with an error."""


# The errors that a fault can cause.
UNAVAILABLE = (
    kvorum.OutcomeUnknown,
    kvorum.QuorumNotMet,
    kvorum.NoNodeReachable,
    kvorum.Overloaded,
    CommandError,
)


class Program(ABC):
    # The time since 1970 at which ``now()`` is 0.
    epoch_us = 0
    # Whether the durations of calls are judged. A real machine may be slow.
    is_punctual = False

    def __init__(self, plan, faults, folder):
        self.plan, self.faults, self.folder = plan, faults, folder
        self.n = plan.n
        self.has_fallbacks = plan.members > plan.n or any(f.kind == "join" for f in plan.faults)
        self.is_tour = any(work.kind.endswith(ALL_CASES) for work in plan.work)
        # The lowest quorum that the cluster refuses.
        self.above_n = plan.n + 1
        self.timeout_us = plan.client_timeout
        self.keys = RECORD_KEYS[: plan.keys]
        self.lifetime_share = self.random_for("lifetimes").choice((0, 0.2, 0.6))
        self.clients = []
        self.tables = {}
        # The state that steps share across tables, by name.
        self.parts = {}
        # The number of steps whose results the model was unable to judge.
        self.unjudged = 0
        self._last_number = 0
        self._generation = 0
        for table in plan.tables[1:]:
            self._add_table(table)

    @abstractmethod
    def now(self): ...

    @abstractmethod
    def sleep(self, duration_us): ...

    @abstractmethod
    def together(self, functions):
        """Run functions in threads that start in this order. Raise the first of their errors."""

    @abstractmethod
    def new_client(self): ...

    @abstractmethod
    def run_command(self, *words, stdin=None):
        """Run ``kvorum`` with these arguments, and return its exit code and output."""

    @abstractmethod
    def fail(self, text): ...

    @abstractmethod
    def note(self, text): ...

    @abstractmethod
    def excuse(self, exemption):
        """Count a use of an exemption, or of None. Return whether it excuses a violation."""

    def command(self, *words):
        """Like ``run_command``, but raises ``CommandError`` if the command fails."""
        result = self.run_command(*words)
        if result.code:
            raise CommandError(f"kvorum {words[0]} has exited with {result.code}: {result.err}")
        return result

    def warning_count(self):
        """Return how often the calling thread was warned of an incomplete read."""
        return 0

    def random_for(self, name):
        return Random(f"{self.plan.seed}/{name}")

    def new_number(self):
        self._last_number += 10_007
        return self._last_number

    def other_client(self, client):
        return self.clients[(self.clients.index(client) + 1) % len(self.clients)]

    def faults_of(self, client):
        """Return the periods of the faults that can disturb a client's own requests."""
        return self.faults

    def is_healthy_since(self, time):
        return self.faults.is_healthy(time, self.now())

    def explains(self, error, began):
        """Return whether a fault explains the error of a step. A real cluster has no faults."""
        return False

    def excuse_after_fault(self, exemption, since):
        """Excuse a violation, unless the cluster has been healthy since that time."""
        return self.excuse(exemption.when(not self.is_healthy_since(since)))

    @contextmanager
    def excusing(self, exemption):
        """Let an exemption, unless it is None, excuse a mismatch in the block."""
        try:
            yield
        except Mismatch:
            if not self.excuse(exemption):
                raise

    def is_healthy_until_end(self):
        return self.faults.is_healthy(self.now(), NEVER)

    def wait_until(self, condition):
        while not condition():
            self.sleep(POLL_US)

    def wait_until_healthy(self):
        self.sleep(self.faults.healthy_at(self.now()) - self.now())

    def insist(self, function):
        """Repeat a call for as long as faults make it fail."""
        while True:
            began = self.now()
            try:
                return function()
            except UNAVAILABLE as error:
                if not self.explains(error, began):
                    raise
                self.sleep(SECOND)

    # Tables.

    def _add_table(self, plan):
        self._generation += 1
        encodings = self.random_for(f"{plan.name}/{self._generation}").choice(ENCODINGS)
        if self.is_tour:
            encodings = ENCODINGS[self.plan.seed]  # See ``plan_tour``.
        self.tables[plan.name] = LiveTable(plan, type_of(plan.name), self.n, encodings)

    def replace_table(self, table):
        """Let the next step on a dropped table create a new one."""
        self._add_table(table.plan)

    # Steps.

    def step_of(self, kind):
        return STEPS[kind].run

    def perform(self, work):
        table, random = self.tables[work.table], Random(work.dice)
        if table.is_reserved:
            return
        client = self.clients[(work.client - 1) % len(self.clients)]
        key, encoding = self.keys[work.key % len(self.keys)], random.choice(table.encodings)
        caller = Caller(self, client, table, key, random, encoding)
        if work.kind.endswith(ALL_CASES):
            self._tour(caller, work.kind.removesuffix(ALL_CASES))
        else:
            self._judge(caller, f"client {work.client} {work.kind}", self.step_of(work.kind))

    def _tour(self, c, kind):
        """Run a step in all its cases. Each run finds a value, and its effect is read back.

        The clients and the encodings take turns, so that one meets what another has written.
        """
        step, cases, turns = STEPS[kind], AllCases(), count()
        if step.needs_records:
            self._judge(c, f"before {kind}, fill", fill)
        for _ in range(TOUR_RUNS_MAX):
            cases.begin_step()
            runs = [lambda c: step.run(replace(c, cases=cases))]
            if step.needs_records:
                runs = [write_record, *runs, read_record]
            for run in runs:
                # The step may have replaced its table.
                table = self.tables[c.table.name]
                encoding = table.encodings[next(turns) % len(table.encodings)]
                c = replace(c, table=table, encoding=encoding, sent_before=[])
                c.client = self.other_client(c.client)
                self._judge(c, f"tour of {kind}", run)
            if cases.is_complete:
                return
        self.fail(f"endless: {TOUR_RUNS_MAX} runs of {kind} have not reached all its cases")

    def _judge(self, c, what, function):
        """Run a step, and report the results and errors that the manual does not allow."""
        table, began = c.table, self.now()
        what = f"{what} {table.name} {c.key}"
        self.note(f"{what} begins")
        table.steps.append(c)
        try:
            if table.creation is None:
                (create_table if table.resolution in NATIVE else create_item_table)(c)
            if not table.is_reserved:
                function(c)
            self.note(f"{what} ends")
        except Mismatch as error:
            self.fail(f"{error} [{what}, from {began}]")
        except SearchTooLong:
            self.unjudged += 1
        except kvorum.KvorumError as error:
            self.note(f"{what} raises {error!r}")
            if not self._is_excused(error, table, began):
                self.fail(f"unexpected error: {error!r} [{what}, from {began}]")
        finally:
            table.steps.remove(c)

    def _is_excused(self, error, table, began):
        if table.is_dropped and self._is_caused_by_drop(error, table):
            return self.excuse(Exemption.CONCURRENT_DROP)
        return isinstance(error, UNAVAILABLE) and self.explains(error, began)

    def _is_caused_by_drop(self, error, table):
        drop = table.drop
        if isinstance(error, kvorum.UnknownTable):
            return True
        if isinstance(error, CommandError):
            return "no table" in str(error) or "dropped" in str(error)
        # The context of the dropped table does not fit a new table of the same name.
        if isinstance(error, kvorum.BadContext):
            return bool(drop.later_creations)
        # For a moment, the nodes disagree about the table.
        is_disagreement = isinstance(error, kvorum.OutcomeUnknown | kvorum.QuorumNotMet)
        return is_disagreement and self.now() <= drop.settled_at + PROMPT_US

    def finish(self):
        """Read everything on the healthy cluster, and let all consumers catch up."""
        self.wait_until_healthy()
        self.sleep(REPLICATION_US * any(not table.has_quorum for table in self.tables.values()))
        self.together([lambda table=table: self._finish(table) for table in self.tables.values()])

    def _finish(self, table):
        if table.creation is None or table.is_dropped:
            return
        random = self.random_for(f"finish/{table.name}")
        c = Caller(
            self, random.choice(self.clients), table, self.keys[0], random, table.encodings[0]
        )
        is_native = table.resolution in NATIVE
        self._judge(c, "finally, list", partial(list_records, prefix="") if is_native else scan)
        for name, part in list(table.parts.items()):
            self._judge(c, f"finally, {name} of", part.finish)

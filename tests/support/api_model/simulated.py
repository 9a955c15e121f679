"""Runs a program against the simulator's cluster, while the plan's faults are injected."""

import logging
import os
import traceback
import warnings
from collections import Counter
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from greenlet import getcurrent

from kvorum.base.thresholds import lowered
from kvorum.cli.backup.undo import command as undo_command
from kvorum.cli.framework import common_options
from kvorum.client.locks import renewal
from kvorum.errors import IncompleteReadWarning, OutcomeUnknown, Overloaded, UnknownTable
from kvorum.importer import writer
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.needs import Majority, Read, Write
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.faults.node_faults import inject_fault
from kvorum.simulator.plans.generate import LONGEST_FAULT_US
from kvorum.simulator.run import STARTUP_US, Result
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.simulator.workloads.dynamodb_sdk import RETRIED, CallFailed, Sdk
from tests.support.api_model import aged_tables
from tests.support.api_model.calls.dynamodb import Rejected
from tests.support.api_model.clients import ThreadedClient
from tests.support.api_model.interfaces.client import InterfaceClient
from tests.support.api_model.interfaces.command_line import CommandLine
from tests.support.api_model.model.history import SECOND, FaultPeriods
from tests.support.api_model.plans import TYPES, draw_program
from tests.support.api_model.program import CommandError, Program
from tests.support.api_model.threads import Lock, Threads
from tests.support.api_model.waiting import plans as waiting
from tests.support.api_model.waiting.stopwatch import Stopwatch
from tests.support.command_line import kvorum

# The clients connect in the second after the cluster's start, and then the program begins.
BEGIN_US = STARTUP_US + SECOND // 2
# Every step must end within this time after the last fault.
STEP_TIMEOUT_US = 300 * SECOND
TOUR_TIMEOUT_US = 60 * SECOND
UNJUDGED = "unjudged steps"
# The faults that strike only the client with the number ``PlannedFault.node``.
ONE_CLIENT = ("isolate_client", "reset_client")


def _period_of(fault):
    # A fault of all nodes restarts each of them after a time of its own.
    lasts = max(fault.duration, 2 * LONGEST_FAULT_US * fault.kind.endswith("all"))
    return BEGIN_US + fault.at, BEGIN_US + fault.at + lasts


def _error_of(failure):
    # Whichever attempt of CreateTable has succeeded, the table exists.
    if failure.is_uncertain and failure.name != "ResourceInUseException":
        return OutcomeUnknown(str(failure))
    # A read waits for a backfill, which only a fault can delay for so long.
    if " backfilling " in str(failure):
        return OutcomeUnknown(str(failure))
    if failure.name == "ResourceNotFoundException":
        return UnknownTable(str(failure))
    return Overloaded(str(failure)) if failure.name in RETRIED else Rejected(*failure.args)


class SimulatedProgram(Program):
    epoch_us = EPOCH
    is_punctual = True

    def __init__(self, plan, folder, trace, until="", uses_commands=False):
        super().__init__(plan, FaultPeriods(map(_period_of, plan.faults)), folder)
        self.world = World(plan, trace, until, is_judged=False)
        self.threads = Threads(self.world.schedule, self._on_exception)
        self.stopwatch = Stopwatch(self)
        self._terminal = Lock(self.threads)
        self._uses_commands = uses_commands
        self._warnings = Counter()

    def now(self):
        return self.world.schedule.now

    def sleep(self, duration_us):
        self.threads.sleep(duration_us)

    def together(self, functions):
        errors = []

        def run(function):
            try:
                function()
            except Exception as error:
                errors.append(error)

        for ended in [self.threads.start(partial(run, one), "together") for one in functions]:
            ended.wait()
        if errors:
            raise min(errors, key=lambda error: not isinstance(error, AssertionError))

    def faults_of(self, client):
        number = self.clients.index(client) + 1
        own = [one for one in self.plan.faults if one.kind not in ONE_CLIENT or one.node == number]
        return FaultPeriods(map(_period_of, own))

    def explains(self, error, began):
        """A step can use any client, key and quorum, so it needs all nodes."""
        if isinstance(error.__cause__, CallFailed):  # ``Sdk`` has also judged each attempt.
            return self.excuse_after_fault(Exemption.FAILED_REQUEST, began)
        errors = [OutcomeUnknown(), Overloaded()] if isinstance(error, CommandError) else [error]
        needs = (Read(self.n), Write(self.n, sloppy=False), *Majority)
        calls = [
            Call("a step", client, needs, writes=True, began=began) for client in self.world.clients
        ]
        return any(self.world.availability.excuses(call, one) for call in calls for one in errors)

    def step_of(self, kind):
        if kind == aged_tables.KIND:
            return aged_tables.start_trigger_on_aged_table
        return partial(waiting.run_step, kind) if kind in waiting.KINDS else super().step_of(kind)

    def new_client(self, only=0):
        io = self.world.add_client(knows_all=True, only=only)
        client = ThreadedClient(self.threads, io, self.plan.client_timeout)
        self.insist(client.learn_topology)
        return client

    def run_command(self, *words, stdin=None):
        # The output of commands is global, so only one runs at a time.
        with self._terminal:
            result = kvorum(*words, stdin=stdin)
        self.note(f"kvorum {words[0]} exits with {result.code}")
        return result

    def warning_count(self):
        return self._warnings[getcurrent()]

    def dynamodb(self, client, operation, **request):
        """Call the DynamoDB API with the retries of an SDK, and translate its errors."""
        sdk, outcome, wake = Sdk(self.world, client.io), [], self.threads.waker()

        async def call():
            try:
                outcome.append(await sdk.call(operation, **request))
            except CallFailed as failure:
                outcome.append(_error_of(failure))
                outcome[0].__cause__ = failure
            wake()

        sdk.start(call())
        self.threads.wait(lambda: outcome)
        if isinstance(outcome[0], Exception):
            raise outcome[0]
        return outcome[0]

    def fail(self, text):
        self.world.fail(text)

    def note(self, text):
        # The text can contain memory addresses, so it stays out of the trace's hash.
        trace = self.world.schedule.trace
        if trace.keep:
            trace.remark(self.now(), f"program: {text}")

    def excuse(self, exemption):
        return self.world.exemptions.use(exemption)

    def _on_exception(self):
        if not self.world.failures:
            self.fail(f"exception: {traceback.format_exc()}")

    def _client_of_command(self, *addresses, **options):
        io = self.world.add_client(knows_all=True)
        client = ThreadedClient(self.threads, io, round(options["timeout_seconds"] * SECOND))
        client.learn_topology()
        return client

    def patches(self):
        """Give commands and leases the simulated network, clock and threads."""
        start = datetime.fromtimestamp(EPOCH // SECOND, UTC)
        warn = warnings.warn_explicit

        def count_and_warn(message, category, *arguments, **options):
            self._warnings[getcurrent()] += category is IncompleteReadWarning
            warn(message, category, *arguments, **options)

        return (
            # The filters of warnings are global, so they cannot tell which thread was warned.
            patch.object(warnings, "warn_explicit", count_and_warn),
            patch.object(common_options, "Client", self._client_of_command),
            patch.object(
                undo_command, "now_in_utc", lambda: start + timedelta(microseconds=self.now())
            ),
            patch.object(writer, "time_ns", lambda: (EPOCH + self.now()) * 1_000),
            patch.object(renewal, "threading", self.threads.as_module()),
            patch.dict(os.environ, XDG_STATE_HOME=str(self.folder)),
            *self.stopwatch.patches(),
        )

    def _connect(self):
        members = list(self.world.machines)
        for number in range(self.plan.clients):
            only = members[number % len(members)] if self.plan.only_given else 0
            self.clients.append(self.new_client(only))
        if self._uses_commands:
            commands = CommandLine(self.run_command, self.folder)
            self.clients = [InterfaceClient(client, commands) for client in self.clients]

    def _start_step(self, work):
        self.world.operations += 1
        self.world.count(work.kind)
        self.threads.start(partial(self.perform, work), f"{work.kind} on {work.table}")

    def run(self):
        """Run the program, and stop at the first failure."""
        world, schedule, plan = self.world, self.world.schedule, self.plan
        world.start()
        schedule.at(STARTUP_US, self.threads.start, self._connect)
        for work in plan.work:
            schedule.at(BEGIN_US + work.at, self._start_step, work)
        for fault in plan.faults:
            schedule.at(BEGIN_US + fault.at, inject_fault, world, fault)
        ends = [BEGIN_US + work.at for work in plan.work] + [
            _period_of(one)[1] for one in plan.faults
        ]
        schedule.run_until(max(ends, default=BEGIN_US) + 1, lambda: bool(world.failures))
        self._join_threads()
        if not world.failures:
            self.threads.start(self.finish, "the final reads")
            self._join_threads()

    def _join_threads(self):
        world, running = self.world, self.threads.running
        if running and not world.failures:
            limit = self.now() + (TOUR_TIMEOUT_US if self.is_tour else STEP_TIMEOUT_US)
            world.schedule.run_until(limit, lambda: not running or bool(world.failures))
        if running and not world.failures:
            self.fail(f"endless: {', '.join(running.values())} did not end")


def run_program(plan, keep_trace=False, until="", uses_commands=False):
    """Run a plan, as ``kvorum.simulator.run.run_plan`` does for the other workloads.

    With ``uses_commands``, the steps' calls go through the command line.
    """
    trace = Trace(keep_trace)
    with ExitStack() as stack:
        stack.enter_context(lowered(plan.thresholds))
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="kvorum-api-model-")))
        program = SimulatedProgram(plan, folder, trace, uses_commands=uses_commands)
        for one in program.patches():
            stack.enter_context(one)
        stack.enter_context(warnings.catch_warnings(action="ignore"))
        stack.enter_context(patch.object(logging.getLogger("kvorum"), "propagate", False))
        stack.enter_context(
            patch.object(logging.getLogger("kvorum"), "handlers", [logging.NullHandler()])
        )
        world = program.world
        try:
            program.run()
        except Exception:
            program.fail(f"exception: {traceback.format_exc()}")
        failures, digest, text = list(world.failures), trace.digest, trace.text()
        world.exemptions.uses.update(program.faults.exemptions)
        world.counts[UNJUDGED] = program.unjudged
        program.threads.kill_all()
    return Result(
        plan.seed,
        failures,
        digest,
        plan.describe(),
        text,
        operations=world.operations,
        events=world.schedule.events,
        virtual_microseconds=world.schedule.now,
        faults=world.faults,
        counts=world.counts,
        exemptions=world.exemptions.uses,
    )


def draw_seed(seed, types=TYPES, waiting_kinds=(), kinds=None):
    """Return a seed's plan. With ``waiting_kinds``, it has steps of these kinds in any case."""
    if aged_tables.is_aged_seed(seed) and "atomic" in types and not (waiting_kinds or kinds):
        return aged_tables.draw_aged_program(seed)
    if not (waiting_kinds or waiting.is_waiting_seed(seed)):
        return draw_program(seed, types, kinds)
    plan = draw_program(seed, types, kinds, members=waiting.draw_members(seed))
    return waiting.with_waiting(plan, waiting_kinds or waiting.KINDS)


def run_seed(seed, types=TYPES, waiting_kinds=(), kinds=None):
    return run_program(draw_seed(seed, types, waiting_kinds, kinds))

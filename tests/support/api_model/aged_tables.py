"""Programs in which a trigger starts on an atomic table that has outlived its stored changes.

"A new trigger receives all existing keys." So when it is idle, its copy must equal the results of
gets, even if its process has died on the way while the table was being written.

Nodes keep changes only briefly in these programs. That would excuse every gap in the feeds of other
steps, so such a program has no other step.
"""

from dataclasses import replace
from functools import partial
from random import Random

from greenlet import GreenletExit
from msgspec import structs

import kvorum
from kvorum.base.thresholds import RECORD_PAGE_BYTES, RETENTION_US
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import SEED_RANGE
from kvorum.simulator.plans.generate_thresholds import SHORT_RETRY_WINDOW_MS
from kvorum.simulator.plans.plan import SECOND, PlannedWork
from kvorum.triggers import run_trigger
from tests.support.api_model.model.history import Mismatch
from tests.support.api_model.plans import draw_program
from tests.support.api_model.waiting.scene import Scene

KIND = "start_trigger_on_aged_table"
SHARE = 0.04  # of all seeds
KEPT_US = 40 * SECOND
# The trigger starts at this time. Entries are discarded only some time after they are compacted.
START_US = KEPT_US + 25 * SECOND
FAULTS_WITHIN_US = 3 * SECOND
RECORDS = [(f"k{number}", sort_key) for number in range(8) for sort_key in ("", "1", "2")]


def is_aged_seed(seed):
    return Random(f"{seed}/aged").random() < SHARE


def draw_aged_program(seed):
    """Take the cluster and the faults of a seed, and let the faults strike the new trigger."""
    plan, random = draw_program(seed, ("atomic",)), Random(f"{seed}/aged program")
    faults = [replace(one, at=START_US + one.at % FAULTS_WITHIN_US) for one in plan.faults]
    return replace(
        plan,
        config=structs.replace(plan.config, retry_window_ms=SHORT_RETRY_WINDOW_MS),
        thresholds={
            RETENTION_US.name: KEPT_US,
            RECORD_PAGE_BYTES.name: random.choice(RECORD_PAGE_BYTES.small_values),
        },
        duration=START_US + FAULTS_WITHIN_US,
        work=(PlannedWork(0, 1, KIND, plan.tables[1].name, 0, random.randrange(SEED_RANGE)),),
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
    )


class AgedTable:
    """A table with one writer, and the copy that its trigger maintains."""

    def __init__(self, scene):
        self._scene, self._program, self._random = scene, scene.program, scene.random
        scene.create_table("atomic")
        self._table = scene.caller.client.table(scene.name, values=kvorum.JSON)
        self._indexes = {}  # Of each acknowledged value.
        self._copy = {}
        self._anew = False
        self._started_at = 0

    def write(self, record, deletes=False):
        key, sort_key = record
        with self._scene.despite_faults():
            if deletes:
                self._table.delete(key, sort_key=sort_key)
            else:
                value = self._program.new_number()
                self._indexes[value] = self._table.set(key, value, sort_key=sort_key).index

    def write_some(self, records):
        for record in self._random.sample(records, min(len(records), 6)):
            self.write(record, deletes=self._random.random() < 0.4)
            self._program.sleep(self._random.randrange(SECOND // 5))

    def run_trigger(self, dies_after=None):
        """Run a new process until the trigger is idle, or has handled a number of changes."""
        scene, program = self._scene, self._program
        (process,) = scene.start_processes([0])
        began, latest, handled, problems = scene.now, {}, [], []
        if self._anew:
            self._copy, self._started_at = {}, 0
        self._started_at = self._started_at or began

        def handle(change):
            if len(handled) == dies_after:
                process.die(closes_connections=True)
                raise GreenletExit
            record = change.key, change.sort_key
            # A process that has lost its lease goes back to the saved position.
            if change.index <= latest.get(record, 0) and program.is_healthy_since(began):
                problems.append(f"{record} is delivered twice or out of order")
            if self._indexes.get(change.value, change.index) != change.index:
                problems.append(f"{change} has another index than its write")
            latest[record], self._copy[record] = change.index, change.value
            handled.append(record)
            program.sleep(SECOND // 10)

        table = process.client.table(scene.name, values=kvorum.JSON)
        try:
            run_trigger(table, "copy", handle, until_idle=True, anew=self._anew)
            self._anew = False
        except GreenletExit:
            if not process.is_dead:
                raise
        except kvorum.ChangesLost:
            if not program.excuse(
                Exemption.TRIMMED_CHANGES.when(scene.now > self._started_at + KEPT_US - SECOND)
            ):
                raise
            self._anew = True
            self.run_trigger()
        if problems:
            raise Mismatch(f"wrong change: {problems[0]}")

    def run_despite_faults(self, dies_after):
        with self._scene.despite_faults():
            self.run_trigger(dies_after)

    @property
    def delivered_records(self):
        return list(self._copy)

    def check_copy(self):
        found = self._table.get_many(RECORDS)
        for record, result in zip(RECORDS, found, strict=True):
            if self._copy.get(record) != result.value:
                raise Mismatch(
                    f"stale copy: a new trigger has {self._copy.get(record)} instead of "
                    f"{result.value} for {record}"
                )


def start_trigger_on_aged_table(caller):
    scene = Scene(caller)
    program, random, table = scene.program, scene.random, AgedTable(scene)
    for record in RECORDS:
        table.write(record)
    program.sleep(scene.began + START_US - scene.now)
    for dies_after in random.sample(range(len(RECORDS)), random.choice((1, 1, 2))):
        program.together(
            [partial(table.run_despite_faults, dies_after), partial(table.write_some, RECORDS)]
        )
        table.write_some(table.delivered_records)
    program.wait_until_healthy()
    program.insist(table.run_trigger)
    table.check_copy()
    for process in scene.processes:
        process.close()

"""Runs a program on a real node, without faults, through Python, HTTP and the command line.

The steps run one after another, without the plan's pauses. The node must be on this machine,
because the model compares its expiry times with this process's clock.
"""

import time
from dataclasses import replace
from itertools import count

import kvorum
from tests.support.api_model.calls.all_steps import STEPS
from tests.support.api_model.interfaces.client import InterfaceClient
from tests.support.api_model.interfaces.command_line import CommandLine
from tests.support.api_model.interfaces.http import BatchHttp, CarefulHttp, Http
from tests.support.api_model.model.history import SECOND, FaultPeriods
from tests.support.api_model.plans import NATIVE_TYPES, draw_program, type_of
from tests.support.api_model.program import Program
from tests.support.command_line import kvorum as run_command

# The other steps use only Python, and most of them wait, which takes real time here.
KINDS = (
    "get", "set_value", "put", "write_with_context", "put_if_absent", "delete", "touch", "add",
    "update", "get_many", "write_many", "read", "change", "touch_elements", "clear",
    "add_to_counter", "expire_counter", "list_records", "list_keys", "read_range", "create_table",
    "set_table", "list_tables", "drop_table", "use_missing_table", "export_and_import",
    "delete_many", "fill", "remove_with_quorum", "read_with_bad_option", "write_with_bad_option",
    "use_context_of_another_key", "give_a_setting", "drop_table_by_id",
)  # fmt: skip
assert set(KINDS) <= set(STEPS)
_program_numbers = count()


class RealProgram(Program):
    def __init__(self, plan, folder, address, http_url, only=None):
        """With ``only``, all clients use that class of ``interfaces/http.py``."""
        super().__init__(plan, FaultPeriods(), folder)
        self._address = address
        self.failures, self.notes = [], []
        self.native = self.new_client()
        # The node belongs to a cluster that is meant to grow.
        self.above_n = self.native.topology.n + 1
        kind = only or self.random_for("http").choice((Http, CarefulHttp, BatchHttp))
        self.clients = [
            InterfaceClient(self.native, kind(http_url.removeprefix("http://"), type_of))
        ]
        if not only:
            commands = CommandLine(self.run_command, folder)
            self.clients += [InterfaceClient(self.native, commands), self.native]

    def now(self):
        return time.time_ns() // 1_000

    def sleep(self, duration_us):
        time.sleep(max(duration_us, 0) / SECOND)

    def together(self, functions):
        for function in functions:
            function()

    def new_client(self):
        return kvorum.connect(self._address, timeout_seconds=60)

    def run_command(self, *words, stdin=None):
        # The option must precede a "--".
        end = words.index("--") if "--" in words else len(words)
        return run_command(*words[:end], "--nodes", self._address, *words[end:], stdin=stdin)

    def fail(self, text):
        self.failures.append(text)

    def note(self, text):
        self.notes.append(text)

    def excuse(self, exemption):
        return exemption is not None


def draw_real_program(seed):
    return draw_program(seed, NATIVE_TYPES, KINDS, members=1)


def run_on_node(plan, folder, address, http_url, only=None):
    """Run a plan. Return its failures, after the calls that led to the first."""
    # All programs share the node, so each has its own tables.
    suffix = next(_program_numbers)
    names = {table.name: f"{table.name}-{suffix}" for table in plan.tables}
    plan = replace(plan, tables=tuple(replace(one, name=names[one.name]) for one in plan.tables))
    program = RealProgram(plan, folder, address, http_url, only)
    with program.native:
        for work in plan.work:
            if not program.failures:
                program.perform(replace(work, table=names[work.table]))
        if not program.failures:
            program.finish()
        # Listing the tables would otherwise get slower with each program.
        for table in program.native.tables():
            if table.name != "default" and not table.name.startswith("kvorum."):
                program.native.drop_table(table.name)
    return program.failures and [*program.notes[-12:], *program.failures]

"""Runs a program on a real node, without faults, through Python, HTTP and the command line.

The steps run one after another, without the plan's pauses. The node must be on this machine,
because the model compares its expiry times with this process's clock.
"""

import time
from dataclasses import replace

import kvorum
from tests.support.api_model.calls.all_steps import STEPS
from tests.support.api_model.interfaces.client import InterfaceClient
from tests.support.api_model.interfaces.command_line import CommandLine
from tests.support.api_model.interfaces.http import Http
from tests.support.api_model.model.history import SECOND, FaultPeriods
from tests.support.api_model.plans import NATIVE_TYPES, draw_program, type_of
from tests.support.api_model.program import CommandError, Program
from tests.support.command_line import kvorum as run_command

# The other steps use only Python, and most of them wait, which takes real time here.
KINDS = (
    "get", "set_value", "put", "write_with_context", "put_if_absent", "delete", "touch", "add",
    "update", "get_many", "write_many", "read", "change", "touch_elements", "clear",
    "add_to_counter", "expire_counter", "list_records", "list_keys", "read_range", "create_table",
    "set_table", "list_tables", "drop_table", "use_missing_table", "export_and_import",
)  # fmt: skip
assert set(KINDS) <= set(STEPS)


class RealProgram(Program):
    def __init__(self, plan, folder, address, http_url):
        super().__init__(plan, FaultPeriods(), folder)
        self._address = address
        self.failures, self.notes = [], []
        native = self.new_client()
        interfaces = (Http(http_url.removeprefix("http://"), type_of), CommandLine(address, folder))
        self.clients = [*(InterfaceClient(native, one) for one in interfaces), native]

    def now(self):
        return time.time_ns() // 1_000

    def sleep(self, duration_us):
        time.sleep(max(duration_us, 0) / SECOND)

    def together(self, functions):
        for function in functions:
            function()

    def new_client(self):
        return kvorum.connect(self._address, timeout_seconds=60)

    def command(self, *words):
        result = run_command(*words, "--nodes", self._address)
        if result.code:
            raise CommandError(f"kvorum {words[0]} has exited with {result.code}: {result.err}")
        return result

    def fail(self, text):
        self.failures.append(text)

    def note(self, text):
        self.notes.append(text)

    def excuse(self, exemption):
        return exemption is not None


def run_on_node(seed, folder, address, http_url):
    """Run the program of a seed. Return its failures, after the calls that led to the first."""
    plan = draw_program(seed, NATIVE_TYPES, KINDS, members=1)
    # The programs of all seeds share the node, so each has its own tables.
    names = {table.name: f"{table.name}{seed}" for table in plan.tables}
    plan.tables = tuple(replace(table, name=names[table.name]) for table in plan.tables)
    program = RealProgram(plan, folder, address, http_url)
    with program.clients[-1]:
        for work in plan.work:
            if not program.failures:
                program.perform(replace(work, table=names[work.table]))
        if not program.failures:
            program.finish()
    return program.failures and [*program.notes[-12:], *program.failures]

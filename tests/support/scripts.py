"""Runs golden scripts: short scenarios on a few nodes, with a trace of all their messages.

A script consists of blocks that are separated by blank lines. Each block has commands, a line of
dashes, and the trace that the commands produced. Every network hop takes 1 ms and every disk sync 5
ms, so the traces are the same on every machine. The commands are:

    cluster a b c  n=3 r=2 w=2 durability=one   Create the cluster. This must come first.
                   [hints=200]         Limit each node's hints to this many bytes.
                   [reads=sloppy]      Let fallback nodes count for gets.
                   [forget=20]         Replace dead nodes after 2 s, and forget them after 20 s.
                   [disks=9000000]     Give each disk this many bytes.
                   [checksums=off]     Use an engine without checksums, which can hide rows.
                   [sync=500]          Let a sync take this many microseconds.
                   [away=c]            Do not start these nodes yet.
                   [regions=eu,us]     Put a in the first region, b in the second, and so on.
                   [joins=us]          New nodes join this region, which does not exist yet.
                   [atomic=seats]      Create an atomic table, whose keys are written seats:k.
                   [exchange=shown]    Trace anti-entropy. exchange=off disables it.
                   [follows=default]   Give this table a consumer of follow().
                   [dynamodb=items]    Create a DynamoDB table.
    item a k | index a                 Put a DynamoDB item through a, or add and backfill an index.
    begin a k                          Like "item", but run only until a has begun the put.
    table latest lww [ttl=9]           Create another table, whose keys are written latest:k.
    put a k=1 [with X] [as Y] [w=3] [durability=all] [retry]
                                       Put through node a, and run until a has begun the put.
                                       "as" names a request, and "with" uses its context.
                                       With "retry", the client tries another owner if a fails.
                                       The value x*9 stands for nine times x.
    add a seats:k 5                    Add to a number in the atomic table.
    get a k [as X] [r=3] [after X]     Get through a. With "after", the result must include X.
    range a k [r=3] [reverse]          Read all records of k, which are named k/1, k/2, ...
    list                               List the records of the table.
    delete a k [with X]                Delete k. Without X, the node reads the context first.
    again X                            Retry the put X with the same put id.
    poll a                             Poll a's log for a backup, and fetch the new frames.
    run a k/1 k/2                      Restore the records that a stores for these keys, as a run.
    consume                            Run the consumer until it is idle; trace only its requests.
    quietly 5s                         Run for the given time without a trace.
    omit                               Omit this block's trace so far.
    only Vote client                   Keep only the lines so far that contain one of these words.
    deliver                            Run for 4 ms.
    pass 50ms | pass 2s | pass 30m     Run for the given time.
    cut a b | cut a | cut a > b        Disconnect two nodes, isolate one, or block one direction.
    heal | heal a > b                  End all network faults and full disks, or one direction's.
    kill a | power a | stop a          Kill the process, cut the power, or stop cleanly.
    wipe a                             Kill the process and erase its disk.
    start a | start a 60ms             Start a node, and run for 900 ms or the given time.
    pause a | resume a                 Freeze or resume the process.
    full a | rot a k                   Fill the disk, or corrupt the stored record of k.
    flush a | hide a k                 Flush the memtable, or make the engine deny that k exists.
    busy                               Leave nodes no budget for checking their reads locally.
    limit raft_log_bytes=1             Change a constant of ``kvorum.base.thresholds``.
    resize a 900000                    Change the size of a disk, in a cluster with "disks".
    slow a 20                          Make the disk this many times as slow.
    narrow a b 1000                    Limit the link from a to b to this many kbit/s.
    skew a 8s                          Set the node's wall clock ahead.
    save a | restore a                 Copy the disk, or kill the node and restore the copy.
    save a image                       Copy the disk with its inodes, like a machine image.
    occupancy a seats                  Find the partitions in which an atomic table has records.
    propose a                          Propose a topology in which a has a different weight.
    leave a                            Decommission a node.
    members                            Print the members of the newest topology.
    show k                             Print each node's replica or hint for k.
    logs seats:k                       Print the state of each replica of the key's Raft log.
    origin a seats:k                   Print the time at which that log's indexes start on a.
    events disk_hung                   Also trace these log events from here on.
    gossip                             Also trace membership gossip from here on.
    lag                                Also trace the probes of the lag monitors from here on.
"""

import re
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from msgspec import structs

from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import CHECKED_ROWS_PER_SECOND, CONSTANTS, lowered
from kvorum.client.ops.control_requests import ControlRequest, make_set_table
from kvorum.client.ops.requests import Put
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.occupancy import Occupancy
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.transitions import successor_of
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.model.records.stored_record import record_of
from kvorum.simulator.faults.membership_changes import decommission
from kvorum.simulator.plans.plan import Plan, TablePlan
from kvorum.simulator.run import Run
from kvorum.simulator.runtime.bottleneck import Bottleneck
from kvorum.simulator.runtime.machine import EPOCH, UNLIMITED_BYTES, Snapshot
from kvorum.simulator.simulation import World, checker_of
from kvorum.simulator.trace_formatter import TraceFormatter
from kvorum.simulator.workloads.key_value import SimulatedClient, WorkloadOperation
from kvorum.simulator.workloads.listing import SimulatedListing
from kvorum.storage.flush import drain
from kvorum.wire.messages.backup import RestoreAnswer, RestoreQuery
from kvorum.wire.messages.backup_log import (
    FramesAnswer,
    FramesQuery,
    LogAnswer,
    LogPosition,
    LogQuery,
    LogState,
)
from tests.support.fakes.simulated_dynamodb import SimulatedTable

MILLISECOND = 1_000
# The end of an index entry's key, which is binary.
ITEM_DIGEST = re.compile(r"(?<=dynamodb\.claim on Oslo)/.*(?=  \(forwarded\))", re.DOTALL)
BEGIN_US = 1_500  # The time for a request to reach its node and be started there.
DELIVER_US = 4_000
CONNECT_US = 300_000  # The time that nodes are given to connect to each other.
DASHES = "----"
CONSUMER_LINES = ("client →", "consumer ")
NAMES = "abcdefghijklmnopqrstuvwxyz"


@dataclass(slots=True)
class Block:
    """One block of a script: its comments, its commands and their trace."""

    comments: list[str] = field(default_factory=list)
    commands: list[str] = field(default_factory=list)
    trace: list[str] = field(default_factory=list)


def parse(text: str) -> list[Block]:
    blocks: list[Block] = []
    block = Block()
    below = False
    for line in [*text.splitlines(), ""]:
        if not line.strip():
            if block.commands or block.comments:
                blocks.append(block)
            block, below = Block(), False
        elif line == DASHES:
            below = True
        elif below:
            block.trace.append(line)
        elif line.startswith("#"):
            block.comments.append(line)
        else:
            block.commands.append(line)
    return blocks


def render(blocks: list[Block]) -> str:
    parts = []
    for block in blocks:
        lines = [*block.comments, *block.commands]
        if block.commands:
            lines += [DASHES, *block.trace]
        parts.append("\n".join(lines))
    return "\n\n".join(parts) + "\n"


def run_script(path: Path) -> str:
    """Run a script, and return its text with the traces of this run."""
    blocks = parse(path.read_text())
    stage = Stage()
    with lowered({name: constant.value for name, constant in CONSTANTS.items()}):
        for block in blocks:
            if block.commands:
                stage.play(*block.commands)
                block.trace = stage.take_lines()
    assert not stage.world.failures, stage.world.failures
    return render(blocks)


def scenario_failures(
    scenario: Callable[["Stage"], None], meanwhile: AbstractContextManager[object] | None = None
) -> set[str]:
    """Run a scenario, and then the final checks of a simulation. Returns an empty set on success.

    Otherwise the set has the scenario's own assertion message, if any, and the names of the
    checkers that found a violation. The context manager ``meanwhile`` is active during the scenario
    only.
    """
    stage, message = Stage(), ""
    with meanwhile or nullcontext():
        try:
            scenario(stage)
        except AssertionError as error:
            message = str(error).partition("\n")[0]
    stage.run.finish()
    return {message, *stage.failed_checkers} - {""}


class Stage:
    """The simulated cluster of one script, and the interpreter of its commands."""

    world: World
    run: Run
    client: SimulatedClient

    def __init__(self) -> None:
        self._lines: list[str] = []
        self._named: dict[str, WorkloadOperation] = {}
        # The blocked (sender, target) pairs. A pair is listed once for each time it was cut.
        self._cuts: list[tuple[int, int]] = []
        self._saved: dict[str, Snapshot] = {}
        self._log_positions: dict[int, LogPosition] = {}  # How far each node's log was fetched.
        self._tables: dict[str, TablePlan] = {}
        # "shown" traces anti-entropy, and "off" disables it for scripts about other kinds of
        # repair.
        self._exchange = ""

    def take_lines(self) -> list[str]:
        lines, self._lines = self._lines, []
        return lines

    def _add_line(self, line: str) -> None:
        if " AntiEntropy: " in line and self._exchange != "shown":
            return
        if not line.endswith("of control") and not line.endswith("of control  (cut)"):
            self._lines.append(ITEM_DIGEST.sub("", line))

    def do(self, command: str) -> None:
        words = command.split()
        options = dict(word.split("=", 1) for word in words[1:] if "=" in word)
        plain = [word for word in words[1:] if "=" not in word]
        getattr(self, f"_do_{words[0]}")(plain, options)

    def play(self, *commands: str) -> None:
        for command in commands:
            self.do(command)

    @property
    def failed_checkers(self) -> list[str]:
        """The names of the checkers that have found a violation."""
        return [checker_of(failure) for failure in self.world.failures]

    def _pass(self, microseconds: int) -> None:
        schedule = self.world.schedule
        schedule.run_until(schedule.now + microseconds)

    # The cluster.

    def _do_cluster(self, words: list[str], options: dict[str, str]) -> None:
        assert words == list(NAMES[: len(words)]), "nodes are called a, b, c, ..."
        self._exchange = options.get("exchange", "")
        n = int(options.get("n", "3"))
        table = TablePlan(
            "default",
            int(options.get("r", "2")),
            int(options.get("w", "2")),
            Durability[options.get("durability", "one").upper()],
            False,
        )
        # Disable automatic replacement, so that only the script changes the topology.
        config = NodeConfig(replace_after_s=0)
        if "hints" in options:
            hint_bytes = int(options["hints"])
            config = NodeConfig(
                hint_bytes_max=hint_bytes, hint_bytes_per_peer_max=hint_bytes, replace_after_s=0
            )
        if "forget" in options:
            seconds = int(options["forget"])
            config = structs.replace(config, replace_after_s=2, forget_after_s=seconds)
        self._tables["default"] = table
        if "atomic" in options:
            name = options["atomic"]
            self._tables[name] = replace(table, name=name, atomic=True)
        tables = tuple(self._tables.values())
        plan = Plan(
            seed=int(options.get("seed", "1")),
            members=len(words),
            n=n,
            partitions=8,
            disk_bytes=int(options.get("disks", "0")),
            volatile=(),
            checksummed=options.get("checksums") != "off",
            tables=tables,
            config=config,
            freeze_bytes=1 << 20,
            limit_bytes=4 << 20,
            delay=MILLISECOND,
            jitter=0,
            disk_delay=int(options.get("sync", 5 * MILLISECOND)),
            client_timeout=20_000_000,
            steady=True,
            regions=tuple(filter(None, options.get("regions", "").split(","))),
        )
        plan.dynamodb = "dynamodb" in options
        plan.followed = tuple(options.get("follows", "").split())
        if "joins" in options:
            plan.regions, plan.founds_region = ("", options["joins"]), True
        self.run = Run(plan)
        self.world = self.run.world
        # Scripts cause failures on purpose, so failed requests are not violations.
        for machine in self.world.machines.values():
            if machine.name not in options.get("away", ""):
                machine.start()
        if self.world.atomic is not None:
            self.world.atomic.create(tables[-1])
        self._pass(CONNECT_US)
        self.client = self.world.add_client()
        self.client.name = "client"
        self._pass(CONNECT_US)
        self._apply_anti_entropy_option()
        if options.get("reads") == "sloppy":
            change = make_set_table("default", {"sloppy_reads": True})
            assert self.run.ask(self.client, change)
            self._pass(CONNECT_US)
        if plan.dynamodb:
            self.dynamodb = SimulatedTable(self.world, self.client, options["dynamodb"])
        self.world.formatter = TraceFormatter(self.world, self._add_line)

    def _do_table(self, words: list[str], options: dict[str, str]) -> None:
        default = self._tables["default"]
        table = TablePlan(
            words[0],
            default.r,
            default.w,
            default.durability,
            "lww" in words[1:],
            ttl_seconds=int(options.get("ttl", "0")),
        )
        self._tables[table.name] = table
        assert self.run.ask(self.client, self.run.creation(table))
        self._pass(CONNECT_US)

    # Requests.

    def _operation(self, kind: str, name: str) -> WorkloadOperation:
        table, _, key = name.rpartition(":")
        return WorkloadOperation(self.client, kind, self._tables[table or "default"], key)

    def _member(self, name: str) -> int:
        return NAMES.index(name) + 1

    def _after(self, words: list[str], word: str) -> str:
        return words[words.index(word) + 1] if word in words else ""

    def _context(self, words: list[str], word: str = "with") -> bytes | None:
        name = self._after(words, word)
        if not name:
            return None
        request = self._named[name].request
        assert request is not None
        context = request.outcome().context
        assert isinstance(context, bytes)
        return context

    def _begin(self, operation: WorkloadOperation, words: list[str]) -> None:
        name = self._after(words, "as")
        if name:
            self._named[name] = operation
        self._pass(BEGIN_US)

    def _do_get(self, words: list[str], options: dict[str, str]) -> None:
        operation = self._operation("get", words[1])
        r = int(options["r"]) if "r" in options else None
        target = self._member(words[0])
        if operation.table.atomic:
            assert self.world.atomic is not None
            self.world.atomic.read(self.client, operation.key, target)
            self._pass(BEGIN_US)
            return
        after = self._context(words, "after") or b""
        self.client.call_session(lambda session: self.client.get(operation, r, target, after))
        self._begin(operation, words)

    def _do_range(self, words: list[str], options: dict[str, str]) -> None:
        operation = self._operation("range", words[1])
        r = int(options["r"]) if "r" in options else None
        target = self._member(words[0])
        reverse = "reverse" in words
        self.client.call_session(
            lambda session: self.client.read_range(operation, reverse, r, target)
        )
        self._begin(operation, words)

    def _do_run(self, words: list[str], options: dict[str, str]) -> None:
        target = self._member(words[0])
        store = self.world.process(target).store
        rows = []
        for name in words[1:]:
            key, _, sort_key = name.partition("/")
            stored = store.get(self._engine_key(key) + sort_key.encode()) or b""
            rows.append((key.encode(), sort_key.encode(), record_of(stored)))
        run = ControlRequest(RestoreQuery(0, b"", rows), RestoreAnswer, "default", target=target)
        self.client.call_session(lambda session: session.submit(run))
        self._pass(BEGIN_US)

    def _do_poll(self, words: list[str], options: dict[str, str]) -> None:
        target = self._member(words[0])

        def ask(query: LogQuery | FramesQuery, response_type: type) -> Any:
            request = ControlRequest(query, response_type, target=target)
            self.client.call_session(lambda session: session.submit(request))
            while not request.done:
                self._pass(BEGIN_US)
            return request.result

        after = self._log_positions.get(target)
        answer = ask(LogQuery(0, b"script", 60, after, after), LogAnswer)
        end = self._log_positions[target] = answer.end
        while answer.state is LogState.UNBROKEN and after not in (None, end):
            answer = ask(FramesQuery(0, after, end), FramesAnswer)
            after = answer.next

    def _do_occupancy(self, words: list[str], options: dict[str, str]) -> None:
        """Make a node find the partitions in which an atomic table may have records."""
        process = self.world.process(self._member(words[0]))
        table = process.node.registry.by_name(words[1])
        assert table is not None

        def show(found: Occupancy) -> None:
            self._add_line(f"{words[0]}: occupied partitions {found.occupied}")

        queries = process.node.feature(AtomicTables).occupancy
        process.run_turn(partial(queries.find, table.id, 0, show))

    def _do_batch(self, words: list[str], options: dict[str, str]) -> None:
        """Make a node read keys of an atomic table without their leaders."""
        process = self.world.process(self._member(words[0]))
        table = process.node.registry.by_name(words[1])
        assert table is not None
        locator = process.node.requests.locator
        gets = [(locator.engine_key(table.id, key.encode(), b""), b"") for key in words[2:]]

        def show(results: dict[int, bytes | None]) -> None:
            self._add_line(f"{words[0]}: read {list(results.values())}")

        reads = process.node.feature(AtomicTables).replica_reads
        process.run_turn(partial(reads.read, table.id, gets, show))

    def _do_item(self, words: list[str], options: dict[str, str]) -> None:
        self.dynamodb.put(self._member(words[0]), words[1])

    def _do_begin(self, words: list[str], options: dict[str, str]) -> None:
        self.dynamodb.begin_put(self._member(words[0]), words[1])
        self._pass(BEGIN_US)

    def _do_index(self, words: list[str], options: dict[str, str]) -> None:
        earlier = self.take_lines()
        self.dynamodb.add_index(self._member(words[0]))
        self._lines = earlier

    def _do_list(self, words: list[str], options: dict[str, str]) -> None:
        table = self._operation("list", "").table
        SimulatedListing(self.client, table, None).advance()
        self._pass(BEGIN_US)

    def _do_put(self, words: list[str], options: dict[str, str]) -> None:
        ((name, value),) = [
            (name, value) for name, value in options.items() if name not in ("w", "durability")
        ]
        text, _, times = value.partition("*")
        self._write("put", words[0], name, text.encode() * int(times or 1), words, options)

    def _do_add(self, words: list[str], options: dict[str, str]) -> None:
        assert self.world.atomic is not None
        key = self._operation("put", words[1]).key
        self.world.atomic.add(self.client, key, int(words[2]), self._member(words[0]))
        self._pass(BEGIN_US)

    def _do_delete(self, words: list[str], options: dict[str, str]) -> None:
        kind = "delete" if "with" in words else "remove"
        self._write(kind, words[0], words[1], b"", words, options)

    def _write(
        self,
        kind: str,
        node: str,
        name: str,
        value: bytes,
        words: list[str],
        options: dict[str, str],
    ) -> None:
        operation = self._operation(kind, name)
        context = self._context(words)
        w = int(options["w"]) if "w" in options else None
        target = self._member(node)
        if operation.table.atomic:
            assert self.world.atomic is not None
            self.world.atomic.put(self.client, operation.key, value or None, target=target)
            self._pass(BEGIN_US)
            return
        self.client.call_session(
            lambda session: self.client.write(
                operation, context, value, w, options.get("durability"), "retry" in words, target
            )
        )
        assert isinstance(operation.request, Put)
        operation.request.held = True
        self._begin(operation, words)
        if "retry" in words:
            operation.request.target = 0

    def _do_again(self, words: list[str], options: dict[str, str]) -> None:
        operation = self._named[words[0]]
        put = operation.request
        assert isinstance(put, Put)
        self.client.pending[operation] = None
        self.client.call_session(lambda session: session.submit(put))
        self._pass(BEGIN_US)

    def _do_consume(self, words: list[str], options: dict[str, str]) -> None:
        assert self.world.follow is not None
        self.world.follow.learn_tables()
        earlier = self.take_lines()
        assert self.world.follow.consumers[0].drain(self.client)
        self._pass(CONNECT_US)
        shown = [
            line for line in self._lines if line.startswith(CONSUMER_LINES) or "Candidates" in line
        ]
        self._lines = earlier + shown

    # Time.

    def _do_quietly(self, words: list[str], options: dict[str, str]) -> None:
        earlier = self.take_lines()
        self._do_pass(words, options)
        self._lines = earlier

    def _do_omit(self, words: list[str], options: dict[str, str]) -> None:
        self._lines = []

    def _do_only(self, words: list[str], options: dict[str, str]) -> None:
        self._lines = [line for line in self._lines if any(word in line for word in words)]

    def _do_deliver(self, words: list[str], options: dict[str, str]) -> None:
        self._pass(DELIVER_US)

    def _do_pass(self, words: list[str], options: dict[str, str]) -> None:
        self._pass(_duration(words[0]))

    # Faults.

    def _do_slow(self, words: list[str], options: dict[str, str]) -> None:
        self.world.machines[self._member(words[0])].slowness = int(words[1])

    def _do_skew(self, words: list[str], options: dict[str, str]) -> None:
        machine = self.world.machines[self._member(words[0])]
        machine.skew = _duration(words[1])
        self.world.expiry.on_clock_set(machine.skew)

    def _do_cut(self, words: list[str], options: dict[str, str]) -> None:
        here = self._member(words[0])
        others = [self._member(word) for word in words[1:] if word != ">"]
        if not others:
            others = [member for member in self.world.machines if member != here]
        pairs = [(here, other) for other in others]
        if ">" not in words:
            pairs += [(other, here) for other in others]
        self.world.network.cut(pairs)
        self._cuts += pairs

    def _do_narrow(self, words: list[str], options: dict[str, str]) -> None:
        link = Bottleneck(self.world.schedule, int(words[2]) * 1000)
        self.world.network.route_through(link, [self._member(words[0])], [self._member(words[1])])

    def _do_heal(self, words: list[str], options: dict[str, str]) -> None:
        if words:
            pair = self._member(words[0]), self._member(words[2])
            self._cuts.remove(pair)
            self.world.network.heal([pair])
            return
        self.world.network.heal(self._cuts)
        self._cuts.clear()
        for machine in self.world.machines.values():
            machine.disk.free_bytes = UNLIMITED_BYTES

    def _do_kill(self, words: list[str], options: dict[str, str]) -> None:
        self.world.machines[self._member(words[0])].kill()

    def _do_power(self, words: list[str], options: dict[str, str]) -> None:
        self.world.machines[self._member(words[0])].lose_power()

    def _do_stop(self, words: list[str], options: dict[str, str]) -> None:
        assert self.world.machines[self._member(words[0])].stop_clean()

    def _do_start(self, words: list[str], options: dict[str, str]) -> None:
        self.world.machines[self._member(words[0])].start()
        self._apply_anti_entropy_option()
        if words[1:]:
            self._do_pass(words[1:], options)
        else:
            self._pass(3 * CONNECT_US)

    def _apply_anti_entropy_option(self) -> None:
        if self._exchange == "off":
            for process in self.world.running:
                process.node.anti_entropy.sessions.clear()

    def _do_wipe(self, words: list[str], options: dict[str, str]) -> None:
        machine = self.world.machines[self._member(words[0])]
        machine.kill()
        machine.wipe()

    def _do_save(self, words: list[str], options: dict[str, str]) -> None:
        machine = self.world.machines[self._member(words[0])]
        self._saved[words[0]] = machine.snapshot(image="image" in words)

    def _do_restore(self, words: list[str], options: dict[str, str]) -> None:
        machine = self.world.machines[self._member(words[0])]
        machine.kill()
        machine.restore(self._saved.pop(words[0]))

    def _do_pause(self, words: list[str], options: dict[str, str]) -> None:
        self.world.machines[self._member(words[0])].pause()

    def _do_resume(self, words: list[str], options: dict[str, str]) -> None:
        self.world.machines[self._member(words[0])].resume()
        self._pass(BEGIN_US)

    def _do_propose(self, words: list[str], options: dict[str, str]) -> None:
        """Make a node propose a topology in which it has a different weight."""
        process = self.world.process(self._member(words[0]))
        node = process.node
        topology = node.ring.topology
        members = [
            structs.replace(member, weight=2) if member.id == node.me else member
            for member in topology.members
        ]
        process.run_turn(
            partial(
                node.feature(Rebalancing).paxos.propose, successor_of(topology, node.me, members)
            )
        )

    def _do_leave(self, words: list[str], options: dict[str, str]) -> None:
        decommission(self.world, self.world.machines[self._member(words[0])])

    def _do_members(self, words: list[str], options: dict[str, str]) -> None:
        names = [member.name for member in self.world.ring.topology.members]
        self._lines.append(f"the members are {', '.join(names)}")

    def _do_full(self, words: list[str], options: dict[str, str]) -> None:
        self.world.machines[self._member(words[0])].disk.free_bytes = 0

    def _do_resize(self, words: list[str], options: dict[str, str]) -> None:
        self.world.machines[self._member(words[0])].disk.capacity = int(words[1])

    def _do_rot(self, words: list[str], options: dict[str, str]) -> None:
        """Restart the node cleanly to flush the record to the engine, then flip one of its bits."""
        machine = self.world.machines[self._member(words[0])]
        assert machine.stop_clean()
        machine.start()
        assert drain(machine.process.store.buffer)
        machine.rot(self._engine_key(words[1]))
        self._pass(3 * CONNECT_US)

    def _do_flush(self, words: list[str], options: dict[str, str]) -> None:
        process = self.world.machines[self._member(words[0])].process
        process.store.buffer.flush_requested = True
        process.keep_disk_busy()
        self._pass(20_000)

    def _do_hide(self, words: list[str], options: dict[str, str]) -> None:
        machine = self.world.machines[self._member(words[0])]
        machine.engine.misdirect(machine.place_of(self._engine_key(words[1])), None)
        machine.has_damaged_files = True

    def _do_busy(self, words: list[str], options: dict[str, str]) -> None:
        CHECKED_ROWS_PER_SECOND.value = 0  # ``run_script`` restores it.

    def _do_limit(self, words: list[str], options: dict[str, str]) -> None:
        for name, value in options.items():
            CONSTANTS[name].value = int(value)  # ``run_script`` restores it.

    def _engine_key(self, name: str) -> bytes:
        table, _, key = name.rpartition(":")
        process = next(
            machine.process for machine in self.world.machines.values() if machine.process
        )
        settings = process.node.registry.by_name(table or "default")
        assert settings is not None
        return engine_key(self.world.ring.hash_key, settings.id, key.encode(), b"")

    def _do_gossip(self, words: list[str], options: dict[str, str]) -> None:
        assert self.world.formatter is not None
        self.world.formatter.with_gossip = True

    def _do_lag(self, words: list[str], options: dict[str, str]) -> None:
        assert self.world.formatter is not None
        self.world.formatter.with_lag = True

    def _do_events(self, words: list[str], options: dict[str, str]) -> None:
        assert self.world.formatter is not None
        self.world.formatter.shown_events = words

    def _raft_log(self, member: int, name: str) -> RaftLog | None:
        partition = self.world.ring.partition_of_engine_key(self._engine_key(name))
        return self.world.process(member).node.feature(AtomicTables).groups.loaded(partition)

    def _do_origin(self, words: list[str], options: dict[str, str]) -> None:
        log = self._raft_log(self._member(words[0]), words[1])
        assert log is not None
        seconds = (log.first_stored_index - EPOCH) / 1_000_000
        self._lines.append(f"{words[0]}  has a log that starts at the time {seconds:.1f} s")

    def _do_logs(self, words: list[str], options: dict[str, str]) -> None:
        assert self.world.formatter is not None
        raft = self.world.formatter.raft
        for process in self.world.running:
            if (log := self._raft_log(process.machine.member, words[0])) is not None:
                role = ("" if log.is_voting else "non-voting ") + log.role.name.lower()
                index = partial(raft.index, log.partition)
                self._lines.append(
                    f"{process.machine.name}  is {role} in {raft.term(log.term)}: "
                    f"last {index(log.last_index)}, applied {index(log.applied_index)}"
                )

    def _do_show(self, words: list[str], options: dict[str, str]) -> None:
        key = self._engine_key(words[0])
        formatter = self.world.formatter
        assert formatter is not None
        for machine in self.world.machines.values():
            if machine.process is None:
                self._lines.append(f"{machine.name}  is down")
            elif machine.member in self.world.owners_of(key):
                copy = machine.process.store.get(key)
                description = formatter.record(record_of(copy)) if copy else "nothing"
                description = "something damaged" if copy == b"" else description
                self._lines.append(f"{machine.name}  holds {description}")
            else:
                hint = machine.process.node.hints.hint(key)
                if hint is not None:
                    owners = ", ".join(self.world.machines[owner].name for owner in hint.owners)
                    description = formatter.record(record_of(hint.copy))
                    self._lines.append(f"{machine.name}  keeps {description} for {owners}")


def _duration(text: str) -> int:
    """Convert a duration such as ``50ms``, ``2s`` or ``30m`` to microseconds."""
    unit = text.lstrip("0123456789")
    return int(text.rstrip("ms")) * {"ms": 1_000, "s": 1_000_000, "m": 60_000_000}[unit]

"""Checks that operations entitled to succeed do so soon, whatever has just failed or recovered.

A client is *entitled* while it reaches, without a break, a running node that reaches as many other
nodes as the operation needs. The operation must end within ``LIMIT`` of the beginning of that time,
of its own beginning, or of the last failure anywhere, whichever is latest. So no operation waits
until a failure is certain. One that needs three nodes may take twice as long: it may meet several
that reach only one other, and be forwarded to them again, and each waits for its connections.

Nor may an operation be refused for want of nodes if it was entitled from its beginning: the node
that has it waits until its connections are back.

A put that was sent to a node out of reach may be in doubt there, and wait for it. It is checked
only if it was entitled from its beginning, nothing has failed since shortly before, and the client
had not just heard from that node: what was sent before a failure may arrive seconds later.

Where one direction of a path was cut, what it has held up arrives only after as long again, and the
other side cannot tell that from a busy node. So such a path counts as back only then.

A node that starts and does not reach all others may wait ``CONFIRM_TIMEOUT_US`` for its copies to be
confirmed. It entitles no client until then, and a put that it has stays with it.

Only plans that are ``prompt`` are checked: their disks, paths and processes are fast.
"""

from typing import TYPE_CHECKING, Final

from kvorum.client.core.node_connection import IDLE_AFTER
from kvorum.client.ops.requests import Get, Put
from kvorum.errors import QuorumNotMet
from kvorum.protocol.replicas.reap_generations import CONFIRM_TIMEOUT_US
from kvorum.simulator.plans.plan import SECOND
from kvorum.wire.client_frames import READ_FIRST

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World
    from kvorum.simulator.workloads.key_value import Operation, SimulatedClient

LIMIT: Final = 500_000  # three nodes in a row that do not answer
LOOK: Final = 5_000  # between two checks of who reaches whom
NOTICED: Final = SECOND  # in which all nodes notice a failure
NEVER: Final = 1 << 62


class Promptness:
    """The checker of how soon the operations of one world end."""

    def __init__(self, world: "World") -> None:
        self._world = world
        # (host, member) -> since when the one has reached the other; ``NEVER`` if it does not.
        self._since: dict[tuple[int, int], int] = {}
        # (host of a client, nodes needed) -> since when it is entitled, by the last look.
        self._entitled: dict[tuple[int, int], int] = {}
        self._failed_at = 0  # when a node was last unreachable
        self._half_cut: dict[tuple[int, int], int] = {}  # since when only one direction was cut
        self._down_at: dict[int, int] = {}  # member -> when it last had no process
        self._waited_at: dict[int, int] = {}  # member -> when it last had a right to serve nothing
        self._convicted: dict[Operation, None] = {}
        self._look()

    def _look(self) -> None:
        """Note who reaches whom, after checking the operations open until now."""
        world = self._world
        if world.healed:
            return
        for client in world.clients:
            for operation in client.pending:
                self._judge(operation)
        self._entitled.clear()
        now = world.schedule.now
        members = world.machines
        for host in (*members, *(client.host for client in world.clients)):
            for member, machine in members.items():
                there = world.network.path(host, member).cuts == 0
                back = world.network.path(member, host).cuts == 0
                up = machine.process is not None and not machine.paused and there and back
                half_cut = self._half_cut.pop((host, member), now)
                if there != back:
                    self._half_cut[host, member] = half_cut
                since = self._since.get((host, member), 0 if now == 0 else NEVER)
                if not up:
                    self._since[host, member] = NEVER
                    if since != NEVER:
                        self._failed_at = now
                elif since == NEVER:
                    self._since[host, member] = now + now - half_cut
        for member, machine in members.items():
            if machine.process is None:
                self._down_at[member] = now
            elif (
                machine.process.node.partitions.verifying
                and now - self._down_at.get(member, 0) <= CONFIRM_TIMEOUT_US
                and any(self._since[member, other] == NEVER for other in members)
            ):
                self._waited_at[member] = now
        world.schedule.after(LOOK, self._look)

    def _entitled_since(self, client: "SimulatedClient", needed: int) -> int:
        """Return since when the client reaches a node that reaches enough others."""
        best = self._entitled.get((client.host, needed))
        if best is None:
            best = self._entitled[client.host, needed] = self._find_entitled_since(client, needed)
        return best

    def _find_entitled_since(self, client: "SimulatedClient", needed: int) -> int:
        best, host = NEVER, client.host
        for member in [client.only] if client.only else self._world.machines:
            reached = sorted(
                self._since.get((member, other), NEVER)
                for other in self._world.machines
                if other != member
            )
            others = reached[needed - 2] if needed > 1 else 0
            serves = self._waited_at.get(member, 0)
            best = min(best, max(self._since.get((host, member), NEVER), others, serves))
        return best

    def on_end(self, operation: "Operation") -> None:
        """Check an operation that has ended."""
        if self._world.healed:
            return
        self._judge(operation)
        self._convicted.pop(operation, None)

    def _is_with_one_just_heard(self, client: "SimulatedClient", put: Put) -> bool:
        """Return whether the put is at a node out of reach that had been heard shortly before."""
        contact = put.contact
        return (
            contact is not None
            and self._since.get((client.host, contact.member)) == NEVER
            and put.sent_at - contact.heard_at < IDLE_AFTER
        )

    def _judge(self, operation: "Operation") -> None:
        request = operation.request
        if isinstance(request, Put):
            needed = request.options.w or operation.table.w
            if request.flags & READ_FIRST:
                needed = max(needed, operation.table.r)
        elif isinstance(request, Get):
            needed = request.r or operation.table.r
        else:
            return
        since = self._entitled_since(operation.client, needed)
        if operation.started_at >= since and isinstance(request.error, QuorumNotMet):
            took = self._world.schedule.now - since
            self._world.fail(
                f"refused: {operation.kind} {operation.name} of {operation.client.name}, though "
                f"{needed} nodes have been in reach for {took // 1000} ms: {request.error}"
            )
        if isinstance(request, Put) and (
            operation.started_at < max(since, self._failed_at + NOTICED)
            or self._is_with_one_just_heard(operation.client, request)
        ):
            return
        began = max(operation.started_at, since, self._failed_at)
        if isinstance(request, Put) and request.contact is not None:
            began = max(began, self._waited_at.get(request.contact.member, 0))
        took = self._world.schedule.now - began
        if took > LIMIT * max(needed - 1, 1) and operation not in self._convicted:
            self._convicted[operation] = None
            self._world.fail(
                f"not prompt: {operation.kind} {operation.name} of {operation.client.name} is "
                f"open for {took // 1000} ms though {needed} nodes are in reach"
            )

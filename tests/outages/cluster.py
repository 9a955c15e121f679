"""A simulated cluster with the default settings, into which a situation's faults are injected."""

import json
from itertools import count
from typing import Any, Final

from kvorum import Client, NoNodeReachable, OutcomeUnknown
from kvorum.client.net.addresses import Address
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.model.quorum import Durability
from kvorum.model.users import OWNER, key_of
from kvorum.simulator.plans.plan import SECOND, SECRET, Plan, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.testing import Cluster
from kvorum.testing.clients import SimulatedClient
from kvorum.testing.thread_scheduler import ThreadScheduler
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery
from tests.outages.rule import Partition, Placement
from tests.outages.situations import SHORT_OUTAGE_SECONDS, Shape, Situation

PARTITIONS: Final = 8
NOTICE_SECONDS: Final = 30  # After this time, all nodes have noticed a fault.


class DynamoDBError(Exception):
    """An error response of the DynamoDB API. The arguments are its type and its message."""


def _plan(shape: Shape, default: Plan) -> Plan:
    plan = Plan(
        seed=1,
        members=len(shape.nodes),
        n=3,
        partitions=PARTITIONS,
        tables=(TablePlan("default", 2, 2, Durability.QUORUM),),
        delay=250,
        disk_delay=2_000,
        steady=True,
        dynamodb=True,
        users=int(shape.has_users),
    )
    if len(shape.machines) < len(shape.nodes):
        numbered = list(enumerate(shape.machines, 1))
        plan.servers = tuple(number for number, nodes in numbered for _ in nodes)
        plan.zones = tuple(f"m{number}" for number, _ in numbered)
    if shape.secondary_region:
        plan.regions = tuple("us" if one in shape.secondary_region else "eu" for one in shape.nodes)
    return plan


class OutageCluster(Cluster):
    """Adds machines, users, new disks and the DynamoDB API to the cluster for applications."""

    def __init__(self, shape: Shape) -> None:
        super().__init__()
        self.shape = shape
        self._world = World(_plan(shape, self._world.plan), Trace(), is_judged=False)
        self.scheduler = ThreadScheduler(self._world.schedule)
        for node in shape.never_started:
            self._machine(node).should_run = False
        self.beside = "a"
        self._reaches_all = False
        self._broken_link: list[tuple[int, int]] = []  # Both directions, as pairs of members.
        self.login = OWNER, key_of(SECRET, OWNER, 0)  # For new clients, if the cluster has users.
        self._key_partition = next(
            number
            for number in range(PARTITIONS)
            if self._names(self._world.ring.owners(number)) == shape.key_owners
        )

    @property
    def failures(self) -> list[str]:
        return self._world.failures

    # Clients.

    def connect(self, beside: str = "") -> Client:
        """Return a client that has the addresses of its region's nodes, with its own node first."""
        secondary, beside = self.shape.secondary_region, beside or self.beside
        near = [one for one in self.shape.nodes if (one in secondary) == (beside in secondary)]
        near.sort(key=lambda node: node != beside)
        return SimulatedClient(self, [self.address(node) for node in near])

    def join(self, addresses: list[Address], *options: Any) -> SimulatedIoAdapter:
        io = super().join(addresses, *options)
        if self.shape.has_users:
            io.session.user, io.session.key = self.login
        return io

    def dynamodb(self, client: Client, operation: str, **request: Any) -> Any:
        """Make one attempt of a DynamoDB call, without the retries of an SDK."""
        query = DynamoQuery(0, operation, json.dumps(request).encode(), self.draw(8).hex())
        attempt = ControlRequest(query, DynamoAnswer, target=self._machine(self.beside).member)
        attempt.repeatable = False
        attempt.timeout = 60 * SECOND  # As in boto3.
        try:
            response = client.runtime.run(attempt)
        except OutcomeUnknown as error:
            raise NoNodeReachable(str(error)) from error  # An SDK reports a connection error.
        document = json.loads(response.body or b"{}")
        if response.status != 200:
            text = document.get("message") or document["Message"]
            raise DynamoDBError(document["__type"].rpartition("#")[2], text)
        return document

    # Placement.

    def find_key(self, client: Client, table: str) -> str:
        """Return a key with the shape's ``key_owners``, so that no cell depends on a table's id."""
        keys = (f"key{number}" for number in count())
        return next(
            key for key in keys if client.explain(table, key).partition == self._key_partition
        )

    def placement(self, client: Client) -> Placement:
        """Return the roles of the nodes. Call this before any fault."""
        ring = self._world.ring
        partitions = tuple(
            Partition(self._names(ring.all_owners(number)), self._names(ring.fallbacks(number)))
            for number in range(PARTITIONS)
        )
        return Placement(
            partitions,
            key=partitions[self._key_partition],
            catalog=partitions[client.explain("dynamodb", "tables").partition],
            voters=self._names(ring.topology.voters) or self.shape.nodes,
        )

    def with_node_names(self, text: str) -> str:
        """Replace the addresses in an error message with the names of their nodes."""
        for node in self.shape.nodes:
            text = text.replace(self.address(node), node)
        return text

    def _names(self, members: tuple[int, ...]) -> str:
        return "".join(map(self._world.name_of, members))

    # Faults.

    def inject(self, situation: Situation) -> None:
        """Cause the faults, and return at the moment at which the calls begin."""
        self._reaches_all = situation.reaches_all
        if situation.power_loss:
            self.lose_power(situation.dead + situation.restarted, at_once=True)
        elif situation.dead:
            self.kill(situation.dead, at_once=True)
        if situation.frozen:
            self.pause(situation.frozen, at_once=True)
        if situation.cut_off:
            self.partition(situation.cut_off, at_once=True)
        if situation.broken_link:
            one, other = (self._machine(node).member for node in situation.broken_link)
            self._broken_link = [(one, other), (other, one)]
            self._world.network.cut(self._broken_link)
        if starting := situation.restarted + situation.new_disk:
            self.sleep(NOTICE_SECONDS)
            self.kill(starting, at_once=True)
            for node in situation.new_disk:
                self._machine(node).wipe()
            self.start(starting, at_once=True)
        # Even after a sudden fault, the news of a closed connection crosses the network first.
        self.sleep(0.001 if situation.sudden else NOTICE_SECONDS)
        for node in situation.dead if situation.short else "":
            self._world.schedule.after(SHORT_OUTAGE_SECONDS * SECOND, self._machine(node).start)

    def repair(self) -> None:
        """End the faults, and return when the replicas are equal."""
        self._world.network.heal(self._broken_link)
        self.heal(at_once=True)
        for node in self.shape.never_started:
            self._machine(node).should_run = True
        self.start(self.shape.nodes)

    def _update_network(self) -> None:
        """With ``reaches_all``, leave the application's clients out of a network partition."""
        clients, own = self._client_members, self._machine(self.beside).member
        if self._reaches_all:
            self._client_members = {host: node for host, node in clients.items() if node != own}
        super()._update_network()
        self._client_members = clients

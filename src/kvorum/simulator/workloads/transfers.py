"""Transfers between accounts in a DynamoDB table, during faults that end with the loss of a region.

``checks/dynamodb/transfers.py`` judges the transactions. An operator polls the reported lag. After
the failover, the applications repeat their last transactions with the same client tokens, and the
table's index and stream must agree with its items.
"""

from random import Random
from typing import Any, Final

from kvorum.client.ops.control_requests import ControlRequest
from kvorum.dynamodb.operations.native_port import NativePort
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.errors import KvorumError
from kvorum.model.cluster.regions import primary_region_of, region_name
from kvorum.simulator.checks.dynamodb.leftovers import undo_values
from kvorum.simulator.checks.dynamodb.transfers import (
    NEVER,
    UNUSED,
    Account,
    Snapshot,
    Transfer,
    TransferHistory,
    is_earlier_state,
)
from kvorum.simulator.plans.plan import SECOND, PlannedWork
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.dynamodb_calls import CONDITION_FAILED
from kvorum.simulator.workloads.dynamodb_sdk import RETRIED, CallFailed, Sdk, key_schema, run_script
from kvorum.simulator.workloads.key_value import SimulatedClient
from kvorum.wire.messages import LAG_UNKNOWN, StatusAnswer, StatusQuery

ACCOUNTS: Final = "accounts"
KINDS: Final = ("transfer", "note", "audit")
REGION_LOSSES: Final = ("lose_region", "give_up_region")
CONFLICTS: Final = ("TransactionConflictException", "TransactionCanceledException")
TAGS: Final = 3
STATUS_INTERVAL_US: Final = 300_000
REPEATED: Final = 3  # The number of transactions that are repeated after the failover.
# The limit for the lag of atomic tables, in plans whose faults must not stall it (``Plan.prompt``).
ATOMIC_LAG_MAX_US: Final = 8 * SECOND


def _address(name: str) -> dict[str, Any]:
    return {"TableName": ACCOUNTS, "Key": {"id": {"S": name}}}


def _update(name: str, transfer: Transfer) -> dict[str, Any]:
    return _address(name) | {
        "UpdateExpression": "SET numbers = list_append(if_not_exists(numbers, :none), :number),"
        " tag = :tag ADD balance :amount",
        "ExpressionAttributeValues": {
            ":none": {"L": []},
            ":number": {"L": [{"N": str(transfer.number)}]},
            ":tag": {"N": str(transfer.number % TAGS)},
            ":amount": {"N": str(transfer.amounts[name])},
        },
    }


def _note(transfer: Transfer) -> dict[str, Any]:
    """Return a plain update. It is conditional, because a failover loses the ids of retries."""
    update = _update(min(transfer.amounts), transfer)
    update["ExpressionAttributeValues"][":own"] = {"N": str(transfer.number)}
    return update | {"ConditionExpression": "NOT contains(numbers, :own)"}


def _transaction(transfer: Transfer) -> dict[str, Any]:
    items: list[dict[str, Any]] = [{"Update": _update(one, transfer)} for one in transfer.amounts]
    if transfer.has_receipt:
        receipt = {"id": {"S": f"receipt {transfer.number}"}, "tag": {"N": "0"}}
        items.append({"Put": {"TableName": ACCOUNTS, "Item": receipt}})
    if transfer.deletes:
        exists = {"ConditionExpression": "attribute_exists(id)"}
        items.append({"Delete": _address(f"receipt {transfer.deletes}") | exists})
    return {"TransactItems": items, "ClientRequestToken": str(transfer.number)}


def _account(item: Item | None) -> Account:
    if not item or "numbers" not in item:
        return UNUSED
    return Account(int(item["balance"]["N"]), tuple(int(one["N"]) for one in item["numbers"]["L"]))


class TransferWorkload:
    """The applications and the operator of one simulation."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._history = TransferHistory()
        self._names = [f"account {number}" for number in range(world.plan.keys)]
        self._applications: list[Sdk] = []
        # Both cost time, and a stream changes when a transaction removes its locks.
        random = world.schedule.random_for("transfers")
        self._has_index, self._has_stream = random.randrange(3) == 0, random.randrange(3) == 0
        self._loss = next(fault for fault in world.plan.faults if fault.kind in REGION_LOSSES)
        self._lost = world.pick(self._loss.node).region
        self._survivor = next(one for one in world.plan.regions if one != self._lost)
        # According to the reported lags, the writes up to this time survive.
        self._safe_at = 0
        self._atomic_safe_at = 0
        self._failed_over_at = NEVER
        self._later_snapshots: list[Snapshot] = []  # Those that were read after the failover.

    async def create_tables(self, sdk: Sdk) -> None:
        index = {
            "IndexName": "by-tag",
            "KeySchema": key_schema("tag"),
            "Projection": {"ProjectionType": "ALL"},
        }
        stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
        options: dict[str, Any] = {"GlobalSecondaryIndexes": [index]} if self._has_index else {}
        if self._has_stream:
            options["StreamSpecification"] = stream
        await sdk.create_table(ACCOUNTS, {"tag": "N"} if self._has_index else {}, **options)
        await sdk.sleep(SECOND)

    def _members_of(self, region: str) -> list[int]:
        return [one.member for one in self._world.machines.values() if one.region == region]

    def _new_application(self, client: SimulatedClient) -> Sdk:
        sdk = Sdk(self._world, client)
        sdk.members = self._members_of(client.region)
        self._applications.append(sdk)
        return sdk

    # The planned calls.

    def start(self, client: SimulatedClient, work: PlannedWork) -> None:
        self._world.operations += 1
        if self._members_of(client.region):
            sdk = self._new_application(client)
            sdk.start(self._perform(sdk, work))

    async def _perform(self, sdk: Sdk, work: PlannedWork) -> None:
        random = Random(work.dice)
        try:
            if work.kind == "audit":
                await self._audit(sdk)
            else:
                await self._write(sdk, self._draw(work.kind, random, sdk.now()))
            self._world.count(f"{work.kind} ok")
        except CallFailed as failure:
            is_repeated = failure.name == CONDITION_FAILED and failure.is_uncertain
            if failure.name not in (*RETRIED, *CONFLICTS) and not is_repeated:
                self._world.fail(f"unexpected error: {work} has failed with {failure}")

    def _draw(self, kind: str, random: Random, now: int) -> Transfer:
        if kind == "note":
            return self._history.begin({random.choice(self._names): 0}, now)
        payer, *payees = random.sample(self._names, random.choice((2, 2, 3)))
        amounts = {name: random.randint(1, 1000) for name in payees}
        earlier = [one.number for one in self._history.transfers if one.has_receipt]
        transfer = self._history.begin(amounts | {payer: -sum(amounts.values())}, now)
        transfer.has_receipt = random.randrange(3) == 0
        if earlier and random.randrange(5) == 0:
            transfer.deletes = earlier[-1]
        return transfer

    async def _write(self, sdk: Sdk, transfer: Transfer) -> None:
        try:
            if len(transfer.amounts) == 1:
                await sdk.call("UpdateItem", **_note(transfer))
            else:
                await sdk.call("TransactWriteItems", **_transaction(transfer))
        except CallFailed as failure:
            transfer.is_refused = not failure.is_uncertain
            raise
        transfer.acknowledged = sdk.now()

    async def _audit(self, sdk: Sdk) -> Snapshot:
        is_later = sdk.now() >= self._failed_over_at
        gets = [{"Get": _address(name)} for name in self._names]
        responses = (await sdk.call("TransactGetItems", TransactItems=gets))["Responses"]
        accounts = [_account(response.get("Item")) for response in responses]
        snapshot = dict(zip(self._names, accounts, strict=True))
        for problem in self._history.splits(snapshot):
            self._world.fail(problem)
        if is_later:
            self._later_snapshots.append(snapshot)
        return snapshot

    # The operator.

    @property
    def _primary(self) -> str:
        topology = self._world.ring.topology
        return primary_region_of(topology.members, topology.voters)

    async def _watch_lag(self, sdk: Sdk, region: str) -> None:
        """Poll the nodes of a region for the lag from the region that will be lost."""
        world, members = self._world, self._members_of(region)
        other = region_name(self._survivor if region == self._lost else self._lost)
        while not world.ring.topology.removals:
            members = [*members[1:], members[0]]
            asked_at, epoch, is_primary = sdk.now(), world.ring.epoch, self._primary == self._lost
            request = ControlRequest(StatusQuery(0), StatusAnswer, target=members[0])
            request.timeout = STATUS_INTERVAL_US
            try:
                status = await sdk.run(request)
            except KvorumError as error:
                world.schedule.note(f"no status: {error}")
            else:
                is_current = status.topology_epoch == epoch and is_primary
                for report in [one for one in status.regions if one.name == other and is_current]:
                    lag = report.behind if region == self._lost else report.incoming_lag
                    if lag != LAG_UNKNOWN:
                        self._safe_at = max(self._safe_at, asked_at - lag)
                    if report.atomic_lag != LAG_UNKNOWN:
                        safe_at = asked_at - report.atomic_lag
                        self._atomic_safe_at = max(self._atomic_safe_at, safe_at)
            await sdk.sleep(STATUS_INTERVAL_US)

    # The phases of a run.

    def run(self) -> None:
        """Run the planned calls and faults, heal the surviving regions, and check the result."""
        world, schedule = self._world, self._world.schedule
        began = schedule.now
        for region in (self._lost, self._survivor):
            operator = Sdk(world, world.add_client(True, region=region))
            operator.start(self._watch_lag(operator, region))
        schedule.run_until(began + self._loss.at - 1)
        if self._primary != self._lost and not world.faults["move_home"]:
            self._safe_at = NEVER  # The loss of a secondary region costs no write.
        elif world.plan.prompt:
            lag = schedule.now - self._atomic_safe_at
            world.count(f"atomic lags of {lag // SECOND} s")
            if lag > world.plan.stretched(ATOMIC_LAG_MAX_US):
                world.fail(f"lag stays: the lag of atomic tables is {lag / SECOND:.1f} s")
        if not world.new_progress().run_until(self._has_failed_over):
            world.fail("unavailable: the region is not declared lost")
            return
        self._failed_over_at = schedule.now
        for sdk in self._applications:
            if not set(sdk.members) & set(world.machines):
                sdk.kill()
        schedule.run_until(max(schedule.now, began + world.plan.duration))
        world.heal()
        if not world.new_progress(world.plan.client_timeout).run_until(self._is_idle):
            world.fail("endless: a DynamoDB call is still running on a healthy cluster")
        run_script(world, world.add_client(True, region=self._survivor), self._read_final_state)
        for problem in world.new_progress().resolve(lambda: list(undo_values(world))):
            world.fail(problem)

    def _has_failed_over(self) -> bool:
        nodes = [one.node for one in self._world.running if one.machine.region != self._lost]
        return bool(nodes) and all(node.ring.topology.removals for node in nodes)

    def _is_idle(self) -> bool:
        """Return whether all calls have ended, also those whose clients have stopped waiting."""
        return not any(sdk.is_running for sdk in self._applications) and not any(
            process.node.feature(NativePort).has_pending_requests for process in self._world.running
        )

    async def _final_audit(self, sdk: Sdk) -> Snapshot:
        while True:
            try:
                return await self._audit(sdk)
            except CallFailed as failure:
                if failure.name not in (*RETRIED, *CONFLICTS):
                    raise

    async def _read_final_state(self, sdk: Sdk) -> None:
        world, history = self._world, self._history
        sdk.members = self._members_of(self._survivor)
        first = await self._final_audit(sdk)
        safe_at = max(self._safe_at, self._atomic_safe_at)
        for problem in history.missing(first, safe_at, self._failed_over_at):
            world.fail(problem)
        if any(history.missing(first, NEVER, NEVER)):
            world.count("failovers that lost acknowledged writes")
        await self._check_index(sdk)
        await self._repeat_transactions(sdk)
        final = await self._final_audit(sdk)
        for problem in history.missing(final, safe_at, self._failed_over_at):
            world.fail(problem)
        for snapshot in self._later_snapshots:
            for name in [one for one in final if not is_earlier_state(snapshot[one], final[one])]:
                world.fail(f"lost: {name} was read as {snapshot[name]}, and is {final[name]}")
        items = await self._check_index(sdk)
        receipts = {int(name.split()[1]) for name in items if name.startswith("receipt")}
        for problem in history.wrong_receipts(final, receipts):
            world.fail(problem)
        if self._has_stream:
            await self._check_stream(sdk, first, final)

    async def _repeat_transactions(self, sdk: Sdk) -> None:
        """Repeat the last transactions before the failover, each of which must then apply once."""
        earlier = [
            one
            for one in self._history.transfers
            if len(one.amounts) > 1 and one.began < self._failed_over_at and not one.is_refused
        ]
        for transfer in earlier[-REPEATED:]:
            try:
                await sdk.insist("TransactWriteItems", **_transaction(transfer))
            except CallFailed as failure:
                if failure.name not in CONFLICTS:
                    raise
            else:
                transfer.began = transfer.acknowledged = sdk.now()

    async def _pages(self, sdk: Sdk, operation: str, **request: Any) -> dict[str, Item]:
        items: dict[str, Item] = {}
        while True:
            page = await sdk.insist(operation, TableName=ACCOUNTS, **request)
            items |= {item["id"]["S"]: item for item in page["Items"]}
            if "LastEvaluatedKey" not in page:
                return items
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]

    async def _check_index(self, sdk: Sdk) -> dict[str, Item]:
        """Compare the index with the table, and return the table's items."""
        items = await self._pages(sdk, "Scan")
        if not self._has_index:
            return items
        indexed = await self._pages(sdk, "Scan", IndexName="by-tag")
        # A call that has timed out can still take effect between the scans.
        if indexed != items and items == await self._pages(sdk, "Scan"):
            names = [name for name in items | indexed if items.get(name) != indexed.get(name)]
            self._world.fail(f"index: it disagrees with the table about {names}")
        return items

    async def _check_stream(self, sdk: Sdk, first: Snapshot, final: Snapshot) -> None:
        """Check that the stream leads to the final state, and shows nothing that was reverted."""
        arn = (await sdk.insist("DescribeTable", TableName=ACCOUNTS))["Table"]["LatestStreamArn"]
        described = await sdk.insist("DescribeStream", StreamArn=arn)
        (shard,) = described["StreamDescription"]["Shards"]
        position = {"ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
        iterator = (await sdk.insist("GetShardIterator", StreamArn=arn, **position))[
            "ShardIterator"
        ]
        reached: Snapshot = {}
        is_at_end = False
        while not is_at_end:
            page = await sdk.insist("GetRecords", ShardIterator=iterator, ReportEnd=True)
            iterator, is_at_end = page["NextShardIterator"], page["IsAtEnd"]
            for change in [record["dynamodb"] for record in page["Records"]]:
                if (name := change["Keys"]["id"]["S"]) in final:
                    old, new = _account(change.get("OldImage")), _account(change.get("NewImage"))
                    is_next = reached.get(name, old) == old and new.log[:-1] == old.log
                    if not (is_next and is_earlier_state(new, final[name])):
                        self._world.fail(f"stream: {name} did not change from {old} to {new}")
                    reached[name] = new
        for name, account in final.items():
            if reached.get(name, first[name]) != account:
                self._world.fail(f"stream: it ends before the last change of {name}")

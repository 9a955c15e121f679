"""Writes and reads DynamoDB items with a time to live, for ``checks/dynamodb/expiry.py``.

The table has no stream, because a stream's consumer would remove forgotten locks.
"""

from functools import partial
from random import Random
from typing import Any, Final

from kvorum.simulator.checks.dynamodb.expiry import ExpiryHistory, Token
from kvorum.simulator.checks.linearizable import NEVER
from kvorum.simulator.checks.replicas.expiry import RESIDUE_MAX_US
from kvorum.simulator.plans.generate_clocks import WRONG_CLOCK_KINDS
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.dynamodb_calls import index_definition
from kvorum.simulator.workloads.dynamodb_sdk import CallFailed, Sdk, until_done

EXPIRING: Final = "expiring"
LIFETIMES_SECONDS: Final = (-1, 1, 1, 2, 2, 4)
READS: Final = ("GetItem", "BatchGetItem", "TransactGetItems", "Query", "Scan")
KEYS_PER_READ: Final = 4
POLL_INTERVAL_US: Final = 100_000


def _address(key: str) -> dict[str, Any]:
    return {"TableName": EXPIRING, "Key": {"id": {"S": key}}}


class TokenWorkload:
    """The calls on the table with a time to live. They raise ``CallFailed``."""

    def __init__(self, world: World) -> None:
        self._world = world
        skews = [abs(fault.amount) for fault in world.plan.faults if fault.kind.startswith("clock")]
        has_wrong_clock = any(fault.kind in WRONG_CLOCK_KINDS for fault in world.plan.faults)
        self._history = ExpiryHistory(max(skews, default=0) + has_wrong_clock * RESIDUE_MAX_US)
        self._kinds = {work.kind for work in world.plan.work}
        self.is_used = any(work.table == EXPIRING for work in world.plan.work)

    async def create_table(self, sdk: Sdk) -> None:
        indexes = [index_definition("by-tag")]
        await sdk.create_table(EXPIRING, {"tag": "N"}, GlobalSecondaryIndexes=indexes)
        if "enable_ttl" not in self._kinds:
            await self.enable_ttl(sdk)

    async def enable_ttl(self, sdk: Sdk) -> None:
        wanted = {"Enabled": True, "AttributeName": "until"}
        try:
            await sdk.insist("UpdateTimeToLive", TableName=EXPIRING, TimeToLiveSpecification=wanted)
        except CallFailed as failure:
            # An earlier attempt has enabled it. Otherwise, the loop below never ends.
            self._world.schedule.note(f"time to live is not enabled again: {failure}")
        while self._history.enabled == NEVER:
            response = await sdk.insist("DescribeTimeToLive", TableName=EXPIRING)
            if response["TimeToLiveDescription"]["TimeToLiveStatus"] == "ENABLED":
                self._history.enabled = sdk.now()
            await sdk.sleep(POLL_INTERVAL_US)

    async def issue(self, sdk: Sdk, random: Random) -> None:
        """Write one token, or several in a transaction that may also lock an earlier token."""
        tokens = self._history.tokens
        earlier = random.sample(list(tokens), min(len(tokens), random.randrange(2)))
        keys = [f"token{len(tokens) + number}" for number in range(random.randint(1, 3))]
        puts = []
        for key in keys:
            until = (EPOCH + sdk.now()) // SECOND + random.choice(LIFETIMES_SECONDS)
            tokens[key] = Token(until * SECOND - EPOCH)
            self._world.exemptions.keys.add(f"{EXPIRING}/{key}")
            item = {"id": {"S": key}, "tag": {"N": "0"}, "until": {"N": str(until)}}
            puts.append({"TableName": EXPIRING, "Item": item})
        if len(puts) == 1:
            await sdk.call("PutItem", **puts[0])
        else:
            exists = {"ConditionExpression": "attribute_exists(id)"}
            checks = [{"ConditionCheck": _address(key) | exists} for key in earlier]
            items = [*[{"Put": put} for put in puts], *checks]
            await sdk.call("TransactWriteItems", TransactItems=items, ClientRequestToken=keys[0])
        for key in keys:
            tokens[key].written = min(tokens[key].written, sdk.now())

    async def verify(self, sdk: Sdk, random: Random, operation: str = "") -> None:
        """Read some tokens, or all of them with a Query or Scan."""
        tokens, began = self._history.tokens, sdk.now()
        if not tokens:
            return
        keys = random.sample(list(tokens), min(len(tokens), KEYS_PER_READ))
        operation = operation or random.choice(READS)
        if operation == "GetItem":
            keys = keys[:1]
            items = [(await sdk.call(operation, **_address(keys[0]))).get("Item")]
        elif operation == "BatchGetItem":
            wanted = {EXPIRING: {"Keys": [_address(key)["Key"] for key in keys]}}
            response = await sdk.call(operation, RequestItems=wanted)
            unread = response["UnprocessedKeys"].get(EXPIRING, {"Keys": []})["Keys"]
            keys = [key for key in keys if _address(key)["Key"] not in unread]
            items = response["Responses"][EXPIRING]
        elif operation == "TransactGetItems":
            response = await sdk.call(
                operation, TransactItems=[{"Get": _address(key)} for key in keys]
            )
            items = [each.get("Item") for each in response["Responses"]]
        else:
            tag = {"ComparisonOperator": "EQ", "AttributeValueList": [{"N": "0"}]}
            query = {"IndexName": "by-tag", "KeyConditions": {"tag": tag}}
            request: dict[str, Any] = query if operation == "Query" else {}
            items = []
            while True:
                response = await sdk.call(operation, TableName=EXPIRING, **request)
                items += response["Items"]
                if "LastEvaluatedKey" not in response:
                    break
                request["ExclusiveStartKey"] = response["LastEvaluatedKey"]
            keys = list(tokens)
        found = {item["id"]["S"] for item in items if item}
        for key in keys:
            tokens[key].record_read(began, sdk.now(), key in found)

    async def check_all_expire(self, sdk: Sdk, random: Random) -> None:
        """Wait until all tokens must have expired, and read them in every way."""
        history = self._history
        # Find the tokens whose writes had an unknown outcome.
        await until_done(partial(self.verify, sdk, random, "Scan"))
        deadlines = [
            history.deadline(one) for one in history.tokens.values() if one.written != NEVER
        ]
        await sdk.sleep(max([sdk.now(), *deadlines]) + 1 - sdk.now())
        for operation in READS:
            await until_done(partial(self.verify, sdk, random, operation))
        for problem in history.problems():
            self._world.fail(problem)

"""Fails, delays or cuts short the calls that match a rule (``fault_rules.py``)."""

from typing import Final

import msgspec

from kvorum.dynamodb.emulator import unprocessed
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.fault_rules import CANCELED, FaultRule
from kvorum.dynamodb.emulator.item_calls import (
    ITEM_OPERATIONS,
    STATEMENTS,
    WRITES,
    Document,
    read_call,
    tables_in,
)
from kvorum.dynamodb.emulator.records import without_client
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import CAPACITY_EXCEEDED, THROTTLED, Failure
from kvorum.dynamodb.operations.items.transactions import cancelled
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_validation import table_arn

MESSAGE: Final = "This error was injected by a fault rule of kvorum"
POLL_SECONDS: Final = 0.05  # How often a delayed call checks whether the rules were removed.
CALLS_MAX: Final = 10_000


class Faults:
    """The rules, of which the first that has calls left decides about a call."""

    def __init__(self) -> None:
        self.rules: list[FaultRule] = []
        # The rule, if any, and the number of attempts of each recent call, by its invocation id.
        self._calls: dict[bytes, tuple[FaultRule | None, int]] = {}

    def clear(self) -> None:
        """Remove all rules. The calls that they are delaying fail at once."""
        self.rules = []
        self._calls.clear()

    def run(
        self, call: ApiCall, name: str, operation: Operation, explainer: Explainer
    ) -> Steps[bytes]:
        """Run the operation ``name``, with the fault that its rule asks for."""
        if not self.rules:
            return (yield from operation(call))
        tables = tables_in(call.body)
        invocation = call.client.invocation_id()
        rule, attempts = self._calls.get(invocation) or (self._select(name, tables), 0)
        if invocation:
            self._calls[invocation] = rule, attempts + 1
            if len(self._calls) > CALLS_MAX:
                del self._calls[next(iter(self._calls))]
        if rule is None:
            return (yield from operation(call))
        # AWS does not recognize retries, so the retry of an applied CreateTable fails.
        call.is_retry = False
        if rule.attempts is not None and attempts >= rule.attempts:
            return (yield from operation(call))
        subject = f"{name} on {', '.join(dict.fromkeys(tables))}" if tables else name
        _explain(explainer, rule, subject)
        if rule.delay_ms:
            yield from self._delay(call, rule.delay_ms)
        response = b""
        if rule.unprocessed:
            response = yield from _leave_unprocessed(call, name, operation, rule)
        elif rule.applied or not rule.error:
            response = yield from _run_as_new_call(call, name, operation)
        if rule.error:
            raise _error_of(rule, name, tables, call.client.region())
        return response

    def _select(self, name: str, tables: list[str]) -> FaultRule | None:
        for rule in self.rules:
            if (
                rule.affected != rule.count
                and (not rule.operation or name in rule.operation)
                and (not rule.table or rule.table in tables)
            ):
                rule.matched += 1
                if rule.matched > rule.skip:
                    rule.affected += 1
                    return rule
        return None

    def _delay(self, call: ApiCall, delay_ms: int) -> Steps[None]:
        rules, until = self.rules, call.env.now + delay_ms * 1000
        call.outlive_connection()  # As in AWS, a write is applied even if its client has timed out.
        call.api.call_limit.forget(call)  # The delay is no sign of overload.
        while call.env.now < until:
            yield from call.pause(min(POLL_SECONDS, (until - call.env.now) / 1_000_000))
            if self.rules is not rules:
                # The test is over, and the write must not reach the tables of the next one.
                raise Failure("ServiceUnavailable", "The rule that delayed this call was removed")


def _explain(explainer: Explainer, rule: FaultRule, subject: str) -> None:
    effects = [f"was delayed by {rule.delay_ms} ms"] if rule.delay_ms else []
    if rule.unprocessed:
        effects.append("left items unprocessed")
    if rule.error:
        effects.append(f"{'was applied and then ' * rule.applied}failed with {rule.error}")
    fix = "SDKs retry such a call, so its write must be safe to apply twice" if rule.applied else ""
    explainer.add("fault", f"{subject} {' and '.join(effects)}, as a fault rule asked", fix)


def _run_as_new_call(call: ApiCall, name: str, operation: Operation) -> Steps[bytes]:
    """Run an operation so that a retry applies its writes again, as in AWS."""
    if name not in (*ITEM_OPERATIONS, *STATEMENTS):
        return (yield from operation(call))
    with without_client(call):
        return (yield from operation(call))


def _leave_unprocessed(
    call: ApiCall, name: str, operation: Operation, rule: FaultRule
) -> Steps[bytes]:
    batch = yield from read_call(call, name)
    if batch is None:
        return (yield from operation(call))
    parts = [part for part in batch.parts if rule.table in ("", part.table.name)]
    withheld = unprocessed.remove(batch, parts[-rule.unprocessed :])
    if not batch.parts:
        raise Failure(CAPACITY_EXCEEDED, MESSAGE)  # AWS never returns a whole batch as unprocessed.
    call.body = encode(batch.request)
    response: Document = msgspec.json.decode((yield from _run_as_new_call(call, name, operation)))
    unprocessed.report(batch, withheld, response)
    return encode(response)


def _error_of(rule: FaultRule, name: str, tables: list[str], region: str) -> Failure:
    table = rule.table or next(iter(tables), "")
    if rule.error == CANCELED:
        reasons = [{"Code": "None"} for _ in tables]
        if table in tables:
            reasons[tables.index(table)] = {"Code": rule.reason, "Message": MESSAGE}
        return cancelled(reasons)
    if rule.error in (CAPACITY_EXCEEDED, THROTTLED) and name in ITEM_OPERATIONS:
        member, limit = ("ThrottlingReasons", "Provisioned")
        if rule.error == THROTTLED:
            member, limit = "throttlingReasons", "MaxOnDemand"
        reason = f"Table{'Write' if name in WRITES else 'Read'}{limit}ThroughputExceeded"
        fields = {member: [{"reason": reason, "resource": table_arn(region, table)}]}
        return Failure(rule.error, MESSAGE, **fields)
    return Failure(rule.error, MESSAGE)

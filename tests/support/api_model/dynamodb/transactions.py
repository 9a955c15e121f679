"""TransactGetItems and TransactWriteItems, on several tables at once."""

from tests.support.api_model.dynamodb import choices, exercise
from tests.support.api_model.dynamodb.batches import Totals, draw_targets
from tests.support.api_model.dynamodb.single_items import draw_on_failure, draw_read, shown
from tests.support.api_model.dynamodb.syntax import write_members
from tests.support.api_model.model.items import typed_item

KINDS = ("Put", "Update", "Delete", "ConditionCheck")


def add_read(totals, table, key):
    usage = table.read_usage(key, is_consistent=True)
    totals.add(table, key, usage + usage)


def draw_totals(s, has_metrics):
    """A retry of a committed transaction is charged as a read, so faults rule out a prediction."""
    if not s.program.is_healthy_until_end():
        return Totals(None)
    metrics = s.deal("metrics", None, "NONE", "SIZE") if has_metrics else None
    return Totals(s.capacity_mode(), metrics, "Write")


def canceled(reasons):
    return {"Error": "TransactionCanceledException", "CancellationReasons": reasons}


@exercise(rounds=6)
def transact_get_items(s):
    totals, gets, responses = Totals(s.capacity_mode(), kind="Read"), [], []
    for table, key in draw_targets(s):
        paths, members = draw_read(s, is_legacy=False)
        gets.append({"Get": members | {"TableName": table.name, "Key": typed_item(key)}})
        responses.append({"Item": shown(table.get(key), paths) or None})
        add_read(totals, table, key)
    request = {"TransactItems": gets} | totals.request
    s.expect("TransactGetItems", request, {"Responses": responses} | totals.response())


@exercise(rounds=8)
def transact_write_items(s):
    """Send a transaction in which one condition fails, and then one in which all hold."""
    targets, failing = draw_targets(s, at_least=2), s.deal("failing", *KINDS)
    kinds = [failing, *(s.deal("kind", *KINDS) for _ in targets[1:])]
    s.random.shuffle(kinds)
    # The response can only include the item whose condition fails if that item exists.
    table, key = targets[kinds.index(failing)]
    if table.get(key) is None:
        s.put_all(table, [choices.draw_item(s, key)])
    for failing_number in (kinds.index(failing), None):
        totals, entries, reasons, effects = draw_totals(s, has_metrics=True), [], [], []
        for number, ((table, key), kind) in enumerate(zip(targets, kinds, strict=True)):
            holds = number != failing_number
            write = choices.draw_write(s, table, kind, key, must_be_valid=failing_number is None)
            if kind == "ConditionCheck" or not holds or s.deal("conditional", False, True):
                write = write._replace(condition=choices.condition_that(s, holds, table.get(key)))
            effect = table.effect(write)
            members, old_item = draw_on_failure(s, write, effect)
            entries.append({kind: members | write_members(table, write)})
            reasons.append({"Code": effect.failure or "None", "Item": old_item})
            effects.append((table, effect))
            totals.add(table, key, table.write_usage(effect, is_transaction=True))
        request = {"TransactItems": entries} | totals.request
        commit(s, "TransactWriteItems", request, effects, reasons, totals.response())
    for table, key in targets:
        s.check_item(table, key)


def commit(s, operation, request, effects, reasons, response):
    """Send a transaction. If it commits, repeat its token with the same and with other contents."""
    # SDKs always send a token, because a retry could otherwise apply the transaction twice.
    request = request | {"ClientRequestToken": str(s.program.new_number()).rjust(36, "t")}
    if any(effect.failure for _, effect in effects):
        s.expect(operation, request, canceled(reasons))
        return
    s.expect(operation, request, response)
    for table, effect in effects:
        table.apply(effect)
    if s.deal("repeats", False, True):
        request |= Totals(None).request
        s.expect(operation, request, {name: [] for name in response if name == "Responses"})
        name = "TransactItems" if "TransactItems" in request else "TransactStatements"
        other = request | {name: request[name][1:]}
        s.expect(operation, other, {"Error": "IdempotentParameterMismatchException"})

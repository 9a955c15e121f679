"""BatchGetItem and BatchWriteItem, on several tables at once."""

from collections import Counter

from tests.support.api_model.dynamodb import choices, exercise
from tests.support.api_model.dynamodb.session import check, in_any_order, present
from tests.support.api_model.dynamodb.single_items import COUNTED, draw_read, shown
from tests.support.api_model.model.items import typed_item


class Totals:
    """The capacity and the collection metrics of a request that has several items."""

    def __init__(self, capacity_mode, metrics_mode=None, kind=""):
        self._capacity_mode, self._metrics_mode, self._kind = capacity_mode, metrics_mode, kind
        self._usages, self._metrics = {}, {}

    @property
    def request(self):
        return {
            "ReturnConsumedCapacity": self._capacity_mode,
            "ReturnItemCollectionMetrics": self._metrics_mode,
        }

    def add(self, table, key, usage):
        self._usages[table] = self._usages.get(table, Counter()) + usage
        metrics = table.collection_metrics(key)
        if metrics and metrics not in self._metrics.setdefault(table.name, []):
            self._metrics[table.name].append(metrics)

    def response(self):
        capacities = [
            table.capacity(self._capacity_mode, usage, self._kind)
            for table, usage in self._usages.items()
        ]
        return {
            "ConsumedCapacity": capacities or None if self._capacity_mode in COUNTED else None,
            "ItemCollectionMetrics": self._metrics or None
            if self._metrics_mode == "SIZE"
            else None,
        }


def draw_targets(s, at_least=1):
    """Return different items of both tables, as pairs of a table and a key."""
    return [
        (table, key)
        for table in s.both_tables()
        for key in s.random.sample(choices.all_keys(table), s.random.randint(at_least, 3))
    ]


@exercise(rounds=8)
def batch_get_item(s):
    is_legacy, totals = s.deal("legacy", False, True), Totals(s.capacity_mode())
    reads, items, projections = {}, {}, {}
    for table, key in draw_targets(s):
        name = table.name
        if name not in reads:
            projections[name], members = draw_read(s, is_legacy)
            is_consistent = s.deal("consistent", None, False, True)
            reads[name], items[name] = members | {"Keys": [], "ConsistentRead": is_consistent}, []
        reads[name]["Keys"].append(typed_item(key))
        totals.add(table, key, table.read_usage(key, reads[name]["ConsistentRead"]))
        if table.get(key):
            items[name].append(shown(table.get(key), projections[name]))
    response = s.call("BatchGetItem", RequestItems=reads, **totals.request)
    expected = present({"Responses": items, "UnprocessedKeys": {}} | totals.response())
    for document in (response, expected):
        for name, listed in document["Responses"].items():
            document["Responses"][name] = in_any_order(listed)
    check(f"BatchGetItem {present(reads)}", response, expected)


@exercise(rounds=6)
def batch_write_item(s):
    totals = Totals(s.capacity_mode(), s.deal("metrics", None, "NONE", "SIZE"))
    requests, targets = {}, draw_targets(s)
    for table, key in targets:
        write = choices.draw_write(s, table, s.deal("kind", "Put", "Put", "Delete"), key)
        members = {"Item": shown(write.content)} if write.content else {"Key": typed_item(key)}
        requests.setdefault(table.name, []).append({f"{write.kind}Request": members})
        effect = table.effect(write)
        totals.add(table, key, table.write_usage(effect))
        table.apply(effect)
    request = {"RequestItems": requests} | totals.request
    s.expect("BatchWriteItem", request, {"UnprocessedItems": {}} | totals.response())
    for table, key in targets:
        s.check_item(table, key)

"""The emulator on a single node without a network."""

import json
from contextlib import contextmanager
from types import SimpleNamespace

from kvorum.dynamodb.emulator.service import EmulatorApi
from kvorum.dynamodb.operations.native_port import NativePort
from tests.support.fakes.dynamodb import DynamoNode, _Work, index, table
from tests.support.fakes.http_node import request


def item(pk, sk="-", **attributes):
    """Return an item or a key of the table ``things``. Integers become numbers."""
    values = {"pk": pk, "sk": sk} | attributes
    return {name: {"N" if isinstance(v, int) else "S": str(v)} for name, v in values.items()}


class EmulatorNode(DynamoNode):
    """A node with a table ``things``, which has a global and a local index."""

    def __init__(self, **table_options):
        super().__init__()
        self.db = self.boto3()
        indexes = {
            "GlobalSecondaryIndexes": [index("by-email", "email")],
            "LocalSecondaryIndexes": [index("by-age", "pk", "age", ProjectionType="KEYS_ONLY")],
        }
        self.db.create_table(**table("things", "pk sk", "email age:N", **indexes | table_options))

    def open_port(self):
        self.api = EmulatorApi(self.driver, self.one.config, True, "", frozenset())
        self.api.runtime._threads = SimpleNamespace(submit=_Work)
        if not any(isinstance(feature, NativePort) for feature in self.one.node.features):
            NativePort.add_to(self.api.runtime)

    def control(self, method, route, **body):
        """Call a route under ``/kvorum/``, and return the JSON of the response."""
        sent = request(method, f"/kvorum/{route}", json.dumps(body).encode())
        return self.answer_to(self.client().send(sent)).json()

    def strict(self, *behaviors):
        """Switch on only the given behaviors, or all if none is given."""
        known = self.control("PUT", "strict")["behaviors"]
        self.control("PUT", "strict", without=[*{*known} - {*(behaviors or known)}])
        return self

    def explanations(self):
        return self.control("GET", "explanations")["explanations"]

    def explained(self):
        """Return the causes of the explanations so far."""
        return {one["cause"] for one in self.explanations()}

    @contextmanager
    def headers(self, **values):
        """Add headers to the requests of ``db``, such as ``X-Kvorum-Caller`` for ``caller``."""

        def add(request, **_):
            for name, value in values.items():
                request.headers[f"X-Kvorum-{name.title()}"] = value

        self.db.meta.events.register("before-sign", add)
        yield
        self.db.meta.events.unregister("before-sign", add)

    def put(self, *key, **attributes):
        self.db.put_item(TableName="things", Item=item(*key, **attributes))

    def get(self, *key, **options):
        return self.db.get_item(TableName="things", Key=item(*key), **options).get("Item")

    def pages(self, operation="scan", **options):
        """Return the items of each page of a Query or Scan."""
        pages = self.db.get_paginator(operation).paginate(TableName="things", **options)
        return [page["Items"] for page in pages]

    def items(self, operation="scan", **options):
        return [found for page in self.pages(operation, **options) for found in page]

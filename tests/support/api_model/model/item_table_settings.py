"""The settings of a DynamoDB table: what DescribeTable must say after CreateTable and UpdateTable.

Most settings have no effect on items, but infrastructure tools wait until they read them back.
"""

ON_DEMAND = "PAY_PER_REQUEST"
NO_UNITS = {"ReadCapacityUnits": 0, "WriteCapacityUnits": 0}
INITIAL_WARM_THROUGHPUT = {"ReadUnitsPerSecond": 12_000, "WriteUnitsPerSecond": 4_000}
NO_LIMIT = -1
KINDS = ("Read", "Write")


class Throughput:
    """The throughput settings of a table or of a global index."""

    def __init__(self):
        self.units, self.limits, self.warm = NO_UNITS, {}, {}

    def apply(self, request):
        self.units = request.get("ProvisionedThroughput", self.units)
        limits = self.limits | request.get("OnDemandThroughput", {})
        self.limits = {name: units for name, units in limits.items() if units != NO_LIMIT}
        self.warm = self.warm | request.get("WarmThroughput", {})

    def on_new_billing_mode(self):
        self.units, self.limits = NO_UNITS, {}

    def description(self):
        warm = INITIAL_WARM_THROUGHPUT
        if self.units != NO_UNITS:
            warm = {f"{kind}UnitsPerSecond": self.units[f"{kind}CapacityUnits"] for kind in KINDS}
        return {
            "ProvisionedThroughput": self.units,
            "OnDemandThroughput": self.limits or None,
            "WarmThroughput": warm | self.warm,
        }


class TableSettings:
    def __init__(self, request):
        self.name = request["TableName"]
        self.billing = "PROVISIONED"
        self.throughput = Throughput()
        # The definition and the throughput of each global index, by name.
        self.indexes = {}
        self._types = {}
        self._members = {
            "TableName": self.name,
            "TableStatus": "ACTIVE",
            "KeySchema": request["KeySchema"],
            "LocalSecondaryIndexes": request.get("LocalSecondaryIndexes"),
            "DeletionProtectionEnabled": False,
            "StreamSpecification": None,
            "SSEDescription": None,
        }
        creations = [{"Create": one} for one in request.get("GlobalSecondaryIndexes", ())]
        self.apply(request | {"GlobalSecondaryIndexUpdates": creations})

    @property
    def is_protected(self):
        return self._members["DeletionProtectionEnabled"]

    @property
    def has_stream(self):
        return self._members["StreamSpecification"] is not None

    def apply(self, request):
        """Apply a valid request."""
        if request.get("BillingMode", self.billing) != self.billing:
            self.billing = request["BillingMode"]
            self._members["BillingModeSummary"] = {"BillingMode": self.billing}
            for throughput in (self.throughput, *(one for _, one in self.indexes.values())):
                throughput.on_new_billing_mode()
        self.throughput.apply(request)
        for definition in request.get("AttributeDefinitions", ()):
            self._types[definition["AttributeName"]] = definition["AttributeType"]
        for update in request.get("GlobalSecondaryIndexUpdates", ()):
            ((action, index),) = update.items()
            name = index["IndexName"]
            if action == "Create":
                definition = {
                    part: index[part] for part in ("IndexName", "KeySchema", "Projection")
                }
                self.indexes[name] = definition, Throughput()
            if action == "Delete":
                del self.indexes[name]
            else:
                self.indexes[name][1].apply(index)
        if "DeletionProtectionEnabled" in request:
            self._members["DeletionProtectionEnabled"] = request["DeletionProtectionEnabled"]
        if "TableClass" in request:
            self._members["TableClassSummary"] = {"TableClass": request["TableClass"]}
        if stream := request.get("StreamSpecification"):
            self._members["StreamSpecification"] = stream if stream["StreamEnabled"] else None
        if encryption := request.get("SSESpecification"):
            self._members["SSEDescription"] = None
            if encryption["Enabled"]:
                key = {"KMSMasterKeyArn": encryption["KMSMasterKeyId"]}
                self._members["SSEDescription"] = {"Status": "ENABLED", "SSEType": "KMS"} | key

    def description(self):
        """Return the members that a description must have. None stands for an absent member."""
        indexes = [
            definition | throughput.description() | {"IndexStatus": "ACTIVE"}
            for definition, throughput in self.indexes.values()
        ]
        schemas = [self._members, *indexes, *(self._members["LocalSecondaryIndexes"] or ())]
        keys = {key["AttributeName"] for one in schemas for key in one["KeySchema"]}
        return (
            self._members
            | self.throughput.description()
            | {
                "GlobalSecondaryIndexes": indexes or None,
                "AttributeDefinitions": [
                    {"AttributeName": name, "AttributeType": self._types[name]}
                    for name in sorted(keys)
                ],
            }
        )

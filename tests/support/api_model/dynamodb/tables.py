"""Creating, changing, listing and deleting tables; tags, new indexes and time to live."""

from itertools import product

from kvorum.simulator.workloads.dynamodb_sdk import definitions, key_schema
from tests.support.api_model.dynamodb import choices, exercise
from tests.support.api_model.dynamodb.session import (
    DESCRIPTION_CACHE_US,
    INCLUDED,
    NOT_FOUND,
    REFUSED,
    VIEWS,
    check,
    present,
)
from tests.support.api_model.model.history import SECOND
from tests.support.api_model.model.item_table import Effect
from tests.support.api_model.model.item_table_settings import (
    INITIAL_WARM_THROUGHPUT,
    KINDS,
    NO_LIMIT,
    ON_DEMAND,
    TableSettings,
)

PROVISIONED = "PROVISIONED"
TAGS_MAX = 50
KEY_ARN = "arn:aws:kms:eu-west-1:123456789012:key/"
# Longer than the five seconds for which an item that is written after its expiry stays readable.
LIFETIME_SECONDS = 7


def _parts_like(actual, expected):
    """Return the parts of a description that a prediction covers."""
    if isinstance(actual, dict) and isinstance(expected, dict):
        parts = {name: _parts_like(actual.get(name), part) for name, part in expected.items()}
        # Other structures have further members, such as times and ARNs.
        return actual if any(name.startswith("Max") for name in expected) else parts
    if isinstance(actual, list) and isinstance(expected, list) and len(actual) == len(expected):
        return list(map(_parts_like, actual, expected))
    return actual


def _check_description(s, settings, request):
    expected, description = settings.description(), s.describe(settings.name)
    check(f"the description after {request}", _parts_like(description, expected), expected)
    return description


def _draw_throughput(s, billing, is_new):
    """The numbers keep growing, because an update must change them, and may not lower some."""
    number = s.program.new_number() + max(INITIAL_WARM_THROUGHPUT.values())
    members = {"WarmThroughput": _draw_pair(s, "{}UnitsPerSecond", number + 2, number + 3)}
    if billing == PROVISIONED:
        units = {"ReadCapacityUnits": number, "WriteCapacityUnits": number + 1}
        return members | {"ProvisionedThroughput": units}
    limits = (1, number) if is_new else s.deal("limits", (1, number), (NO_LIMIT, NO_LIMIT))
    return members | {"OnDemandThroughput": _draw_pair(s, "Max{}RequestUnits", *limits)}


def _draw_pair(s, pattern, *values):
    kinds = s.deal(pattern, KINDS, KINDS, KINDS, KINDS[:1], KINDS[1:])
    return {pattern.format(kind): values[KINDS.index(kind)] for kind in kinds}


def _draw_index(s, name, keys):
    kind = s.deal(name, "ALL", "KEYS_ONLY", "INCLUDE", "INCLUDE")
    projection = {
        "ProjectionType": kind,
        "NonKeyAttributes": INCLUDED if kind == "INCLUDE" else None,
    }
    return {"IndexName": name, "KeySchema": key_schema(*keys), "Projection": projection}


def _draw_other_settings(s):
    encryption = {"Enabled": False}
    if s.deal("encrypts", False, True, True):
        key = f"{KEY_ARN}{s.program.new_number()}"
        encryption = {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": key}
        if not s.program.plan.config.disk_encryption:
            update = {"TableName": s.plain_table().name, "SSESpecification": encryption}
            s.expect("UpdateTable", update, REFUSED)
            encryption = {"Enabled": False}
    return {
        "SSESpecification": encryption,
        "TableClass": s.deal("class", None, "STANDARD", "STANDARD_INFREQUENT_ACCESS"),
        "DeletionProtectionEnabled": s.deal("protects", None, False, True),
    }


def _stream(s, is_enabled):
    view = s.deal("view", *VIEWS) if is_enabled else None
    return {"StreamSpecification": {"StreamEnabled": is_enabled, "StreamViewType": view}}


def _create(s, tags=None):
    """Create a table with all kinds of settings. Return their model, and the table's ARN."""
    billing = s.deal("billing", None, PROVISIONED, ON_DEMAND, ON_DEMAND)
    types = {name: s.random.choice("SNB") for name in ("id", "part", "group", "rank")}
    index = _draw_index(s, "global", ("group", "rank"))
    request = present(
        {
            "TableName": s.new_name(),
            "BillingMode": billing,
            "KeySchema": key_schema("id", "part"),
            "AttributeDefinitions": definitions(types),
            "LocalSecondaryIndexes": [_draw_index(s, "local", ("id", "rank"))],
            "GlobalSecondaryIndexes": [index | _draw_throughput(s, billing or PROVISIONED, True)],
            "Tags": tags,
        }
        | _draw_throughput(s, billing or PROVISIONED, is_new=True)
        | _draw_other_settings(s)
        | _stream(s, s.deal("has stream", False, True))
    )
    s.call("CreateTable", **request)
    settings = TableSettings(request)
    return settings, _check_description(s, settings, request)["TableArn"]


@exercise(rounds=8)
def create_and_delete_table(s):
    settings, _ = _create(s)
    named = {"TableName": settings.name}
    again = named | {
        "BillingMode": ON_DEMAND,
        "KeySchema": key_schema("id"),
        "AttributeDefinitions": definitions({"id": "S"}),
    }
    s.expect("CreateTable", again, {"Error": "ResourceInUseException"})
    if settings.is_protected:
        s.expect("DeleteTable", named, REFUSED)
        _update(s, settings, {"DeletionProtectionEnabled": False})
    s.call("DeleteTable", **named)
    s.expect("DescribeTable", named, NOT_FOUND)


def _update(s, settings, request):
    request = present(request | {"TableName": settings.name})
    s.call("UpdateTable", **request)
    settings.apply(request)
    _check_description(s, settings, request)


def _index_updates(action, *indexes):
    return {"GlobalSecondaryIndexUpdates": [{action: index} for index in indexes]}


@exercise(rounds=4)
def update_table(s):
    settings, _ = _create(s)

    def throughputs(billing):
        indexes = [
            {"IndexName": name} | _draw_throughput(s, billing, False) for name in settings.indexes
        ]
        return _draw_throughput(s, billing, False) | _index_updates("Update", *indexes)

    billing = settings.billing
    index = _draw_index(s, "added", ("added", "part")) | _draw_throughput(s, billing, True)
    types = [*settings.description()["AttributeDefinitions"], *definitions({"added": "B"})]
    _update(s, settings, _index_updates("Create", index) | {"AttributeDefinitions": types})
    _update(s, settings, throughputs(billing) | _draw_other_settings(s))
    _update(s, settings, _stream(s, not settings.has_stream))
    _update(s, settings, _index_updates("Delete", {"IndexName": s.deal("gone", "global", "added")}))
    other = ON_DEMAND if billing == PROVISIONED else PROVISIONED
    _update(s, settings, throughputs(other) | {"BillingMode": other})


@exercise(rounds=1)
def use_unsupported_parameters(s):
    """These parameters have an effect in AWS, so ignoring them would deceive the caller."""
    creation = {
        "BillingMode": ON_DEMAND,
        "KeySchema": key_schema("id"),
        "AttributeDefinitions": definitions({"id": "S"}),
    }
    region = [{"Create": {"RegionName": "us-east-1"}}]
    for name, value in (
        ("ResourcePolicy", "{}"),
        ("GlobalTableSourceArn", "arn:aws:dynamodb::123456789012:global-table/source"),
    ):
        s.expect("CreateTable", creation | {"TableName": s.new_name(), name: value}, REFUSED)
    update = {"TableName": s.plain_table().name, "DeletionProtectionEnabled": False}
    for name in ("ReplicaUpdates", "GlobalTableWitnessUpdates"):
        s.expect("UpdateTable", update | {name: region}, REFUSED)


@exercise(rounds=1)
def set_point_in_time_recovery(s):
    """Recovery is never reported as enabled in a cluster that has had no continuous backup."""
    name = {"TableName": s.plain_table().name}
    disabled = {
        "ContinuousBackupsDescription": {
            "ContinuousBackupsStatus": "ENABLED",
            "PointInTimeRecoveryDescription": {"PointInTimeRecoveryStatus": "DISABLED"},
        }
    }

    def request(enabled, days=None):
        wanted = {"PointInTimeRecoveryEnabled": enabled, "RecoveryPeriodInDays": days}
        return name | {"PointInTimeRecoverySpecification": wanted}

    s.expect("UpdateContinuousBackups", request(True, 36), REFUSED)
    response = s.send("UpdateContinuousBackups", request(True, 7))
    described = s.call("DescribeContinuousBackups", **name)
    if not s.program.parts.get("continuous backup"):
        check("enabling recovery", response, {"Error": "ContinuousBackupsUnavailableException"})
        check("the description of recovery", described, disabled)
    s.expect("UpdateContinuousBackups", request(False), disabled)
    s.expect("DescribeContinuousBackups", name, disabled)


@exercise(rounds=6)
def list_tables(s):
    """Other sessions create and delete tables too, so only the own ones are predictable."""
    own = sorted(table.name for table in s.both_tables())
    limit, start = s.deal("page", *product((1, 2, 100), (None, own[0])))
    request, names = {"Limit": limit, "ExclusiveStartTableName": start}, []
    while True:
        page = s.call("ListTables", **request)
        listed, last = page["TableNames"], page.get("LastEvaluatedTableName")
        later = {name for name in listed if name > (request["ExclusiveStartTableName"] or "")}
        check(f"ListTables {request}", listed, sorted(later)[:limit])
        names += listed
        if last is None:
            break
        check(f"the end of the page of {request}", [last], listed[limit - 1 :])
        request["ExclusiveStartTableName"] = last
    expected = own if start is None else own[1:]
    check("the list of the own tables", [name for name in names if name in own], expected)


@exercise(rounds=1)
def tag_table(s):
    def listed(tags):
        return [{"Key": key, "Value": value} for key, value in tags.items()]

    def check_tags():
        response = s.call("ListTagsOfResource", **resource)
        check("the tags", {tag["Key"]: tag["Value"] for tag in response["Tags"]}, tags)

    tags = {"kept": "", "replaced": "old", "k" * 128: "é" * 256}
    resource = {"ResourceArn": _create(s, listed(tags))[1]}
    check_tags()
    added = {f"tag {number}": str(number) for number in range(TAGS_MAX - len(tags))}
    added["replaced"] = "new"
    s.call("TagResource", **resource, Tags=listed(added))
    tags |= added
    s.expect("TagResource", resource | {"Tags": listed({"one too many": ""})}, REFUSED)
    s.expect("TagResource", resource | {"Tags": []}, REFUSED)
    check_tags()
    s.call("UntagResource", **resource, TagKeys=["tag 1", "replaced", "unknown"])
    s.expect("UntagResource", resource | {"TagKeys": []}, REFUSED)
    del tags["tag 1"], tags["replaced"]
    check_tags()


@exercise(rounds=3)
def add_and_delete_index(s):
    table = s.new_table(s.deal("sort", *"SNB"), has_stream=False)
    index = s.define_index(table, "added", *s.deal("keys", ("group", "rank"), ("rank",)))
    request = {"TableName": table.name, "AttributeDefinitions": definitions(table.types)}
    s.call("UpdateTable", **request, **_index_updates("Create", index))
    s.put_all(table, [choices.draw_item(s, choices.draw_key(s, table))])
    s.check_contents(table)
    s.call("UpdateTable", TableName=table.name, **_index_updates("Delete", {"IndexName": "added"}))
    s.program.sleep(DESCRIPTION_CACHE_US)
    s.expect("Scan", {"TableName": table.name, "IndexName": "added"}, REFUSED)


@exercise(rounds=1)
def expire_items(s):
    """Items expire whether they were written before or after the time to live was enabled."""
    table = s.new_table("S", has_indexes=s.deal("indexes", False, True), has_stream=False)
    named, keys = {"TableName": table.name}, choices.all_keys(table)

    def set_time_to_live(is_enabled):
        return named | {"TimeToLiveSpecification": {"Enabled": is_enabled, "AttributeName": "ends"}}

    def expect_status(**description):
        s.expect("DescribeTimeToLive", named, {"TimeToLiveDescription": description})

    end = (s.program.epoch_us + s.c.now) // SECOND + LIFETIME_SECONDS
    indexed = {"group": "a", "rank": 0}
    expiring = [key | indexed | {"ends": end} for key in keys[:2]]
    # Only a number in the right attribute is an expiry time.
    others = ({"ends": end + 3600}, {"ends": str(end)}, {"number": end})
    lasting = [key | indexed | other for key, other in zip(keys[2:], others, strict=False)]
    s.put_all(table, [expiring[0], *lasting])
    s.expect("UpdateTimeToLive", set_time_to_live(False), REFUSED)
    expect_status(TimeToLiveStatus="DISABLED")
    s.call("UpdateTimeToLive", **set_time_to_live(True))
    s.put_all(table, expiring[1:])
    if (
        s.program.is_healthy_until_end()
    ):  # Faults can delay these reads until the items have expired.
        expect_status(TimeToLiveStatus="ENABLED", AttributeName="ends")
        s.check_contents(table)
    s.program.wait_until_healthy()
    s.program.sleep(LIFETIME_SECONDS * SECOND)
    for item in expiring:
        table.apply(Effect(item, None))
        s.check_item(table, item)
    s.check_contents(table)

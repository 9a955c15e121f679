"""Vector indexes and SearchVectors. ``calls/vector_search.py`` searches beside other writers."""

from decimal import Decimal

from kvorum.simulator.workloads.dynamodb_sdk import definitions, key_schema
from tests.support.api_model.dynamodb import exercise
from tests.support.api_model.dynamodb.session import DESCRIPTION_CACHE_US, REFUSED, check
from tests.support.api_model.model.items import only, typed_item
from tests.support.api_model.model.vector_search import ATTRIBUTE, Search, VectorIndex

DIMENSIONS = 3
DISTANCES = ("COSINE", "DOT_PRODUCT", "EUCLIDEAN")
# Few values, so that equal scores and vectors of length zero are common.
COMPONENTS = (-2, -1, 0, 0, Decimal("0.5"), 1, 3)
TYPES = {"id": "S", "tenant": "S", "level": "N"}
POOLS = {"tenant": ("a", "a", "a", "b"), "level": (1, 1, 2), "title": ("x",), "body": ("y",)}
SCHEMAS = ((None, ()), ("tenant", ()), (None, ("level", "tenant")), ("tenant", ("level",)))


def new_index(name, distance, schema, projection="ALL"):
    included = ("title",) if projection == "INCLUDE" else ()
    return VectorIndex(name, distance, DIMENSIONS, *schema, projection, included)


def definitions_for(*indexes):
    return definitions(only(TYPES, ["id", *[name for one in indexes for name in one.schema]]))


def table_request(name, *indexes):
    request = {"TableName": name, "BillingMode": "PAY_PER_REQUEST", "KeySchema": key_schema("id")}
    request["AttributeDefinitions"] = definitions_for(*indexes)
    return request | ({"VectorIndexes": [one.definition() for one in indexes]} if indexes else {})


def draw_vector(random):
    return random.choices(COMPONENTS, k=DIMENSIONS)


def draw_item(random, key):
    attributes = {name: random.choice(pool) for name, pool in POOLS.items()}
    attributes[ATTRIBUTE] = draw_vector(random)
    return {"id": key} | {name: one for name, one in attributes.items() if random.random() < 0.9}


def draw_search(random, index):
    names = [name for name in index.schema if name == index.key or random.random() < 0.5]
    equal_to = {name: random.choice(POOLS[name]) for name in names}
    return Search(index, draw_vector(random), random.choice((1, 2, 3, 100)), equal_to)


def _draw_index(s, name):
    return new_index(
        name,
        s.deal((name, "distance"), *DISTANCES),
        s.deal((name, "schema"), *SCHEMAS),
        s.deal((name, "projection"), "ALL", "KEYS_ONLY", "INCLUDE"),
    )


def _check_indexes(s, name, items, *indexes):
    for index in indexes:
        for attributes in (None, ("id", ATTRIBUTE)):
            search = draw_search(s.random, index)._replace(attributes=attributes)
            mode = s.capacity_mode()
            response = s.call("SearchVectors", **search.request(name), ReturnConsumedCapacity=mode)
            search.check(response["SearchResults"], {item["id"]: [item] for item in items})
            consumed = None if mode in (None, "NONE") else {"VectorSearchRequestBytes": 1024}
            check("the capacity of a search", response.get("ConsumedCapacity"), consumed)
    expected = [index.definition() | {"IndexStatus": "ACTIVE"} for index in indexes]
    described = s.describe(name).get("VectorIndexes", [])
    members = {"SearchSchema", "Backfilling", *expected[0]}
    check("the vector indexes", [only(one, members) for one in described], expected)


@exercise(rounds=4)
def search_vectors(s):
    name, first, added = s.new_name(), _draw_index(s, "first"), _draw_index(s, "added")
    named = {"TableName": name}
    s.call("CreateTable", **table_request(name, first))
    items = [draw_item(s.random, str(number)) for number in range(8)]
    puts = [{"PutRequest": {"Item": typed_item(item)}} for item in items]
    s.call("BatchWriteItem", RequestItems={name: puts})
    too_short = typed_item({"id": "0", ATTRIBUTE: [1] * (DIMENSIONS - 1)})
    s.expect("PutItem", named | {"Item": too_short}, REFUSED)
    types, creation = definitions_for(first, added), {"Create": added.definition()}
    s.call("UpdateTable", **named, AttributeDefinitions=types, VectorIndexUpdates=[creation])
    _check_indexes(s, name, items, first, added)
    s.call("UpdateTable", **named, VectorIndexUpdates=[{"Delete": {"IndexName": first.name}}])
    s.program.sleep(DESCRIPTION_CACHE_US)
    s.expect("SearchVectors", draw_search(s.random, first).request(name), REFUSED)
    _check_indexes(s, name, items, added)

"""A table with a vector index on an in-memory node."""

from tests.support.fakes.dynamodb import DynamoNode, table

NAME = "docs"
INDEX = "nearest"


def vector_index(name=INDEX, distance="EUCLIDEAN", dimensions=2, key="", filters="", **members):
    """Return a definition. ``key`` is the HASH attribute, and ``filters`` lists inline filters."""
    roles = dict.fromkeys(key.split(), "HASH") | dict.fromkeys(filters.split(), "INLINE_FILTER")
    schema = [{"AttributeName": n, "SearchSchemaElementType": role} for n, role in roles.items()]
    return {
        "IndexName": name,
        "VectorAttribute": {"AttributeName": "vector"},
        "Projection": {"ProjectionType": "ALL"},
        "Dimensions": dimensions,
        "DistanceFunction": distance,
        **({"SearchSchema": schema} if schema else {}),
        **members,
    }


def numbers(vector):
    return [{"N": str(component)} for component in vector]


def typed(value):
    if isinstance(value, dict):
        return value
    if isinstance(value, list | tuple):
        return {"L": numbers(value)}
    return {"S": value} if isinstance(value, str) else {"N": str(value)}


def item(key, vector=None, **attributes):
    plain = {"id": key, "vector": vector} | attributes
    return {name: typed(value) for name, value in plain.items() if value is not None}


def search_request(vector, count=10, condition=None, index=INDEX, **members):
    """Return a request. Lowercase keywords are the values of the condition's placeholders."""
    request = {
        "TableName": NAME,
        "IndexName": index,
        "SearchVector": numbers(vector),
        "TopK": count,
    }
    for name, value in members.items():
        if name.islower():
            request.setdefault("ExpressionAttributeValues", {})[f":{name}"] = typed(value)
        else:
            request[name] = value
    return request | ({"SearchConditionExpression": condition} if condition else {})


def found(response):
    """Return the ids and scores of a response."""
    return [(one["Item"]["id"]["S"], one["Score"]) for one in response["SearchResults"]]


class VectorTable:
    def __init__(self, *indexes, others="", node=None):
        """``others`` defines the attributes of the search schemas, as in ``table``."""
        self.node = node or DynamoNode()
        self.client = self.node.boto3(checked=False)
        self.client.create_table(**table(NAME, "id", others, VectorIndexes=list(indexes)))

    def put(self, key, vector=None, **attributes):
        self.client.put_item(TableName=NAME, Item=item(key, vector, **attributes))

    def search(self, *arguments, **members):
        return found(self.client.search_vectors(**search_request(*arguments, **members)))

    def ids(self, *arguments, **members):
        return [key for key, _ in self.search(*arguments, **members)]

    def describe(self):
        return self.client.describe_table(TableName=NAME)["Table"]

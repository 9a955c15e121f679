"""A DynamoDB client without an SDK, and the tables and items of the jobs."""

import json
from collections.abc import Sequence
from typing import Any, Final

from benchmarks.sweep.http_client import Http
from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Work
from benchmarks.sweep.sample_data import Json

INDEX: Final = {
    "IndexName": "owners",
    "KeySchema": [
        {"AttributeName": "owner", "KeyType": "HASH"},
        {"AttributeName": "sk", "KeyType": "RANGE"},
    ],
    "Projection": {"ProjectionType": "ALL"},
}


class DynamoDb:
    """One connection to the first node."""

    def __init__(self, lab: Lab) -> None:
        self._call = Http(lab, lab.dynamodb_port)

    def prepared(self, operation: str, **body: Any) -> Work:
        """Return a function that sends this request, which is encoded only once."""
        is_stream = operation in ("DescribeStream", "GetShardIterator", "GetRecords")
        data = json.dumps(body).encode()
        credential = "Credential=any/20270101/eu-west-1/dynamodb/aws4_request"
        return lambda _: self._call(
            "POST",
            "/",
            data,
            Content_Type="application/x-amz-json-1.0",
            X_Amz_Target=f"DynamoDB{'Streams' * is_stream}_20120810.{operation}",
            X_Amz_Date="20270101T000000Z",
            Authorization=f"AWS4-HMAC-SHA256 {credential}, SignedHeaders=host, Signature=0",
        )

    def __call__(self, operation: str, **body: Any) -> Any:
        return json.loads(self.prepared(operation, **body)(0))

    def pages(self, operation: str, **body: Any) -> Work:
        """Return a function that reads all pages of this request."""

        def read(_: int) -> None:
            page = self(operation, **body)
            while "LastEvaluatedKey" in page or "NextToken" in page:
                names = {"LastEvaluatedKey": "ExclusiveStartKey", "NextToken": "NextToken"}
                page = self(
                    operation, **body, **{names[one]: page[one] for one in names if one in page}
                )

        return read

    def create(self, name: str, **options: Any) -> Any:
        return self("CreateTable", **table_request(name, **options))

    def put_all(self, name: str, items: Sequence[Json]) -> None:
        for first in range(0, len(items), 25):
            puts = [{"PutRequest": {"Item": one}} for one in items[first : first + 25]]
            left = {name: puts}
            while left:
                left = self("BatchWriteItem", RequestItems=left)["UnprocessedItems"]


def table_request(name: str, **options: Any) -> Json:
    attributes = ["pk", "sk", *(["owner"] if "GlobalSecondaryIndexes" in options else [])]
    return {
        "TableName": name,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [
            {"AttributeName": "pk", "KeyType": "HASH"},
            {"AttributeName": "sk", "KeyType": "RANGE"},
        ],
        "AttributeDefinitions": [
            {"AttributeName": one, "AttributeType": "S"} for one in attributes
        ],
        **options,
    }


def item_key(partition: object, number: int = 0) -> Json:
    return {"pk": {"S": f"p{partition}"}, "sk": {"S": f"{number:06}"}}


def item(partition: object, number: int = 0) -> Json:
    return {
        **item_key(partition, number),
        "owner": {"S": f"p{partition}"},
        "price": {"N": str(number % 100)},
        "note": {"S": "n" * 60},
    }

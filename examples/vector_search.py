"""Store texts with their vectors in a DynamoDB table, and find the most similar ones.

kvorum dynamodb
python examples/vector_search.py

A real application gets its vectors from an embedding model. This example counts groups of three
letters instead, so it needs no model, and finds similar spellings rather than similar meanings.
See "Vector search" in docs/dynamodb.md.
"""

import os
from zlib import crc32

import boto3

DIMENSIONS = 256
ARTICLES = {
    "password": ("en", "How to reset a forgotten password"),
    "invoice": ("en", "Where to download your invoices"),
    "delivery": ("en", "Track the delivery of an order"),
    "passwort": ("de", "Ein vergessenes Passwort zurücksetzen"),
}


def embed(text: str) -> list[dict[str, str]]:
    counts = [0] * DIMENSIONS
    for start in range(len(text) - 2):
        counts[crc32(text[start : start + 3].lower().encode()) % DIMENSIONS] += 1
    return [{"N": str(count)} for count in counts]


dynamodb = boto3.client(
    "dynamodb",
    endpoint_url=os.environ.get("AWS_ENDPOINT_URL_DYNAMODB", "http://127.0.0.1:8000"),
    region_name="eu-west-1",
    aws_access_key_id="any",
    aws_secret_access_key="any",
)
dynamodb.create_table(
    TableName="example-articles",
    BillingMode="PAY_PER_REQUEST",
    KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
    AttributeDefinitions=[
        {"AttributeName": "id", "AttributeType": "S"},
        {"AttributeName": "lang", "AttributeType": "S"},
    ],
    VectorIndexes=[
        {
            "IndexName": "similar",
            "VectorAttribute": {"AttributeName": "embedding"},
            "Dimensions": DIMENSIONS,
            "DistanceFunction": "COSINE",
            # A search compares only the articles of one language.
            "SearchSchema": [{"AttributeName": "lang", "SearchSchemaElementType": "HASH"}],
            "Projection": {"ProjectionType": "ALL"},
        }
    ],
)
dynamodb.get_waiter("table_exists").wait(TableName="example-articles")

for key, (language, title) in ARTICLES.items():
    item = {"id": {"S": key}, "lang": {"S": language}, "title": {"S": title}}
    dynamodb.put_item(TableName="example-articles", Item=item | {"embedding": {"L": embed(title)}})

for language, question in [("en", "forgot password"), ("en", "my invoice"), ("de", "password")]:
    (best,) = dynamodb.search_vectors(
        TableName="example-articles",
        IndexName="similar",
        SearchVector=embed(question),
        TopK=1,
        SearchConditionExpression="lang = :lang",
        ExpressionAttributeValues={":lang": {"S": language}},
    )["SearchResults"]
    print(f"{question}: {best['Item']['title']['S']} (distance {best['Score']:.2f})")

dynamodb.delete_table(TableName="example-articles")

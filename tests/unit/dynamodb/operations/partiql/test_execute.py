"""Tests for executing PartiQL statements through boto3."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Any

import msgspec
import pytest
from botocore.exceptions import ClientError

from tests.support.fakes.dynamodb import DynamoNode, index, table


@pytest.fixture(scope="module")
def client() -> Any:
    """A client for a table ``songs`` in which bands ``a`` and ``b`` each have songs 0 to 4."""
    client = DynamoNode().boto3()
    client.create_table(
        **table("songs", "band song:N", GlobalSecondaryIndexes=[index("by_song", "song", "band")])
    )
    for band in "ab":
        for song in range(5):
            client.execute_statement(
                Statement="INSERT INTO songs VALUE {'band': ?, 'song': ?, 'tags': <<'x'>>}",
                Parameters=[{"S": band}, {"N": str(song)}],
            )
    return client


def selected_keys(client: Any, statement: str, **options: Any) -> list[str]:
    """Read all pages of a SELECT and return the items' keys as strings such as ``a1``."""
    keys: list[str] = []
    while True:
        page = client.execute_statement(Statement=statement, **options)
        keys += [item["band"]["S"] + item["song"]["N"] for item in page["Items"]]
        if "NextToken" not in page:
            return keys
        options["NextToken"] = page["NextToken"]


READS = {
    "SELECT * FROM songs WHERE band = 'a' AND song >= 3": ["a3", "a4"],
    "SELECT band, song FROM songs WHERE band IN ['b', 'a'] AND song IN [1, 3] ORDER BY song DESC": [
        "b3",
        "b1",
        "a3",
        "a1",
    ],
    'SELECT * FROM "songs"."by_song" WHERE song = 1 ORDER BY band DESC': ["b1", "a1"],
    "SELECT * FROM songs WHERE band = 'b' OR band = 'a' ORDER BY band": [
        *(f"a{song}" for song in range(5)),
        *(f"b{song}" for song in range(5)),
    ],
}


@pytest.mark.parametrize(("statement", "expected"), READS.items())
@pytest.mark.parametrize("options", [{}, {"Limit": 1}, {"Limit": 5}, {"Limit": 7}])
def test_select_paginates_across_partition_keys(
    client: Any, statement: str, expected: list[str], options: Any
) -> None:
    assert selected_keys(client, statement, **options) == expected


def test_select_sums_consumed_capacity_over_partition_keys(client: Any) -> None:
    for source, name in (("songs", ""), ("songs.by_song", "by_song")):
        key = "song IN [1, 2]" if name else "band IN ['a', 'b']"
        capacity = client.execute_statement(
            Statement=f"SELECT * FROM {source} WHERE {key}", ReturnConsumedCapacity="INDEXES"
        )["ConsumedCapacity"]
        source_capacity = capacity["GlobalSecondaryIndexes"][name] if name else capacity["Table"]
        assert capacity["CapacityUnits"] == source_capacity["CapacityUnits"] == 1


def test_select_without_partition_key_scans_the_table(client: Any) -> None:
    assert sorted(selected_keys(client, "SELECT * FROM songs WHERE song > 3", Limit=3)) == [
        "a4",
        "b4",
    ]


def test_write_statements_honor_returning_clause(client: Any) -> None:
    def items(statement: str) -> Any:
        return client.execute_statement(Statement=statement)["Items"]

    key = "WHERE band = 'c' AND song = 1"
    assert items("INSERT INTO songs VALUE {'band': 'c', 'song': 1}") == []
    update = "UPDATE songs SET n = 1 SET tags = set_add(tags, <<'y'>>)"
    assert items(f"{update} {key} AND n IS MISSING RETURNING MODIFIED NEW *") == [
        {"n": {"N": "1"}, "tags": {"SS": ["y"]}}
    ]
    (old,) = items(f"DELETE FROM songs {key} RETURNING ALL OLD *")
    assert old["n"] == {"N": "1"}
    assert items(f"DELETE FROM songs {key} RETURNING ALL OLD *") == []


FAILURES = {
    "INSERT INTO songs VALUE {'band': 'a', 'song': 1}": "DuplicateItemException",
    "UPDATE songs SET n = 1 WHERE band = 'z' AND song = 1": "ConditionalCheckFailedException",
    "DELETE FROM songs WHERE band = 'a' AND song = 1 AND n = 7": "ConditionalCheckFailedException",
    "UPDATE songs SET song = 2 WHERE band = 'a' AND song = 1": "ValidationException",
    "SELECT * FROM songs WHERE song = 1 ORDER BY song": "ValidationException",
    "SELECT * FROM absent": "ResourceNotFoundException",
}


@pytest.mark.parametrize(("statement", "expected"), FAILURES.items())
def test_failed_statement_returns_matching_error_code(
    client: Any, statement: str, expected: str
) -> None:
    with pytest.raises(ClientError) as caught:
        client.execute_statement(Statement=statement)
    assert caught.value.response["Error"]["Code"] == expected


def test_error_for_an_unknown_index_omits_the_index_name(client: Any) -> None:
    with pytest.raises(ClientError, match=r"does not have the specified index$"):
        client.execute_statement(Statement='SELECT * FROM "songs"."none"')


def test_pagination_token_is_rejected_if_altered_or_from_another_statement(client: Any) -> None:
    page = client.execute_statement(Statement="SELECT * FROM songs", Limit=1)
    with pytest.raises(ClientError, match="NextToken does not match request"):
        client.execute_statement(Statement="SELECT song FROM songs", NextToken=page["NextToken"])
    statement, _, start = msgspec.msgpack.decode(urlsafe_b64decode(page["NextToken"]))
    for partition in (-1, 1):
        token = urlsafe_b64encode(msgspec.msgpack.encode([statement, partition, start])).decode()
        with pytest.raises(ClientError, match="Invalid NextToken"):
            client.execute_statement(Statement="SELECT * FROM songs", NextToken=token)


def test_batch_returns_one_response_per_statement(client: Any) -> None:
    response = client.batch_execute_statement(
        Statements=[
            {"Statement": "SELECT song FROM songs WHERE band = 'a' AND song = 1"},
            {"Statement": "SELECT song FROM songs WHERE band = 'a' AND song = 99"},
            {"Statement": "SELECT song FROM songs WHERE band = 'a'"},
            {"Statement": "SELECT"},
        ]
    )
    first, second, *invalid = response["Responses"]
    assert first == {"TableName": "songs", "Item": {"song": {"N": "1"}}}
    assert second == {"TableName": "songs"}
    assert [result["Error"]["Code"] for result in invalid] == ["ValidationError", "ValidationError"]


def test_batch_reports_its_capacity_and_rejects_invalid_statement_combinations(client: Any) -> None:
    def execute(*statements: str) -> Any:
        requests = [
            {"Statement": f"{statement} WHERE band = 'a' AND song = 0"} for statement in statements
        ]
        return client.batch_execute_statement(Statements=requests, ReturnConsumedCapacity="TOTAL")

    capacity = execute("SELECT * FROM songs")["ConsumedCapacity"]
    assert capacity == [{"TableName": "songs", "CapacityUnits": 0.5}]
    with pytest.raises(ClientError, match="item keys contains duplicates"):
        execute("SELECT * FROM songs", "SELECT band FROM songs")
    with pytest.raises(ClientError, match="Read and write requests together"):
        execute("SELECT * FROM songs", "DELETE FROM songs")

"""An index returns items in order even if its entries have only a prefix of their sort keys."""

import json
from base64 import b64encode
from random import Random
from typing import Any

import pytest

from kvorum.base.thresholds import ITEM_PAGE_BYTES, SKIPPED_MAX
from kvorum.dynamodb.operations.items import query
from tests.support.fakes.dynamodb import DynamoNode, index, table
from tests.support.fakes.emulator import EmulatorNode

# Keys around the length of the prefix, and two sets of keys that differ only beyond it.
PATHS = sorted(
    ["a", "z", *("m" * length for length in (942, 943, 957, 958, 959, 960, 961, 1024))]
    + ["m" * 959 + end for end in ("\0", "\0\0", "\0x", "n")]
    + [letter * 1000 + f"{number:02}" for letter in "mp" for number in range(9)]
)


class Files:
    """A table whose index has one partition key. An item's id is its place in the index."""

    def __init__(self, node: DynamoNode, paths: list[dict[str, str]]) -> None:
        self.node = node
        attributes = f"team path:{next(iter(paths[0]))}"
        indexes = [index("paths", "team", "path")]
        self.call(
            "CreateTable", **table("files", "id:N", attributes, GlobalSecondaryIndexes=indexes)
        )
        for number, path in Random(1).sample([*enumerate(paths)], len(paths)):
            self.put(number, path)

    def put(self, number: int, path: dict[str, str]) -> None:
        item = {"id": {"N": str(number)}, "team": {"S": "t"}, "path": path}
        self.call("PutItem", TableName="files", Item=item)

    def call(self, operation: str, **request: Any) -> Any:
        response = self.node.call(operation, json.dumps(request).encode())
        assert response.status == 200, response.body
        return response.json()

    def pages(self, operation: str, **request: Any) -> list[list[int]]:
        pages: list[list[int]] = []
        while len(pages) < 200:
            page = self.call(operation, TableName="files", IndexName="paths", **request)
            pages.append([int(item["id"]["N"]) for item in page["Items"]])
            if "LastEvaluatedKey" not in page:
                return pages
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]
        raise AssertionError("the pages do not end")

    def query(self, test: str = "", *operands: str, **request: Any) -> list[list[int]]:
        values = {f":v{number}": {"S": text} for number, text in enumerate(operands)}
        if test:
            request["ExpressionAttributeNames"] = {"#p": "path"}
        return self.pages(
            "Query",
            KeyConditionExpression="team = :t" + (f" AND {test}" if test else ""),
            ExpressionAttributeValues=values | {":t": {"S": "t"}},
            **request,
        )


def joined(pages: list[list[int]]) -> list[int]:
    return [number for page in pages for number in page]


@pytest.fixture(scope="module", params=[DynamoNode, EmulatorNode])
def files(request: pytest.FixtureRequest) -> Files:
    return Files(request.param(), [{"S": path} for path in PATHS])


@pytest.mark.parametrize("limit", [1, 4, 100])
@pytest.mark.parametrize("forward", [True, False])
def test_query_returns_full_pages_in_order(files: Files, limit: int, forward: bool) -> None:
    pages = files.query(Limit=limit, ScanIndexForward=forward)
    assert joined(pages) == sorted(range(len(PATHS)), reverse=not forward)
    assert all(len(page) == limit for page in pages[:-1])


def test_scan_returns_each_item_once_and_in_order(files: Files) -> None:
    assert joined(files.pages("Scan", Limit=3)) == [*range(len(PATHS))]


@pytest.mark.parametrize("forward", [True, False])
def test_key_conditions_apply_to_the_whole_key(files: Files, forward: bool) -> None:
    for at, path in list(enumerate(PATHS))[2::3]:
        expected = {
            "#p < :v0": [*range(at)],
            "#p <= :v0": [*range(at + 1)],
            "#p = :v0": [at],
            "#p > :v0": [*range(at + 1, len(PATHS))],
            "begins_with(#p, :v0)": [n for n, one in enumerate(PATHS) if one.startswith(path)],
        }
        for test, numbers in expected.items():
            pages = files.query(test, path, Limit=20, ScanIndexForward=forward)
            assert joined(pages) == sorted(numbers, reverse=not forward), (test, at)


@pytest.mark.pure
@pytest.mark.parametrize("forward", [True, False])
def test_keys_with_the_same_prefix_can_fill_several_pages(
    files: Files, forward: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ITEM_PAGE_BYTES, "value", 3000)
    monkeypatch.setattr(query, "WANTED_MAX", 2)
    pages = files.query(ScanIndexForward=forward)
    assert joined(pages) == sorted(range(len(PATHS)), reverse=not forward)
    assert len(pages) > 3


@pytest.mark.pure
@pytest.mark.parametrize("forward", [True, False])
def test_page_that_ends_early_loses_no_item(
    files: Files, forward: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SKIPPED_MAX, "value", 0)
    monkeypatch.setattr(query, "WANTED_MAX", 2)
    pages = files.query(ScanIndexForward=forward)
    assert joined(pages) == sorted(range(len(PATHS)), reverse=not forward)


def test_item_moves_if_only_the_end_of_its_key_changes() -> None:
    files = Files(DynamoNode(), [{"S": "m" * 1000 + end} for end in "abc"])
    files.put(0, {"S": "m" * 1000 + "d"})
    assert joined(files.query(Limit=1)) == [1, 2, 0]


def test_binary_keys_whose_escaped_zeros_exceed_the_prefix_are_in_order() -> None:
    paths = [{"B": b64encode(bytes(500) + bytes([number])).decode()} for number in range(12)]
    assert joined(Files(DynamoNode(), paths).query(Limit=5)) == [*range(12)]

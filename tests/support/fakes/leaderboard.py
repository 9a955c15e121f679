"""A DynamoDB index of scores, whose queries can be interrupted by writes."""

import json
from typing import Any, NamedTuple

from tests.support.fakes.dynamodb import DynamoNode, index, suspended, table

Row = tuple[str, int]  # A player and a score.
QUERY = {
    "TableName": "players",
    "IndexName": "board",
    "KeyConditionExpression": "game = :game AND score >= :zero",
    "ExpressionAttributeValues": {":game": {"S": "chess"}, ":zero": {"N": "0"}},
}


class Page(NamedTuple):
    rows: list[Row]
    last: Row | None
    was_interrupted: bool


def _row(item: dict[str, Any]) -> Row:
    return item["id"]["S"], int(item["score"]["N"])


class Leaderboard:
    def __init__(self, scores: dict[str, int]) -> None:
        self._node = DynamoNode()
        indexes = [index("board", "game", "score", ProjectionType="KEYS_ONLY")]
        self._call(
            "CreateTable", table("players", "id", "game score:N", GlobalSecondaryIndexes=indexes)
        )
        self._put(list(scores.items()))

    def _call(self, operation: str, request: dict[str, Any]) -> None:
        assert self._node.call(operation, json.dumps(request).encode()).status == 200

    def _put(self, rows: list[Row]) -> None:
        for name, score in rows:
            item = {"id": {"S": name}, "game": {"S": "chess"}, "score": {"N": str(score)}}
            self._call("PutItem", {"TableName": "players", "Item": item})

    def read_beside(self, steps: int, moves: list[Row], **options: Any) -> Page:
        """Run a Query, and change scores after its first ``steps`` steps."""
        client, waiting = suspended(self._node, steps, "Query", QUERY | options)
        self._put(moves)
        for call in waiting:
            call._run_next_step()
        page = self._node.answer_to(client).json()
        last = page.get("LastEvaluatedKey")
        return Page([*map(_row, page["Items"])], last and _row(last), bool(waiting))

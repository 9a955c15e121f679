"""Rank each player's best score, which must not be negative (see docs/data.md).

kvorum up
python examples/leaderboard.py
"""

import kvorum


def record(board: kvorum.Table[str], player: str, score: int) -> None:
    board.set("week-52", player, sort_key=f"{score:012}/{player}", ttl_seconds=14 * 86400)


def top(board: kvorum.Table[str], count: int) -> dict[str, int]:
    best: dict[str, int] = {}
    for result in board.range("week-52", reverse=True, first_page_size=16):
        best.setdefault(result.value, int(result.sort_key[:12]))  # skips a player's lower scores
        if len(best) == count:
            break
    return best


if __name__ == "__main__":
    with kvorum.connect() as client:
        client.create_table("scores", resolution="lww")
        board = client.table("scores", values=kvorum.TEXT)
        for player, score in [("ann", 90), ("ben", 700), ("ann", 1200), ("cem", 80), ("ann", 800)]:
            record(board, player, score)
        print(top(board, 2))

"""Decides whether a table may be copied from the source to the target.

Each move saves its progress in its target, so a pair of tables has up to two saved moves: one in
each direction. The move with the higher number is the latest. Until its cutover, its source has the
live data, and afterwards its target does.
"""

from concurrent.futures import Executor
from typing import NamedTuple

from kvorum.dynamodb.move.progress import Pass, Progress, Stage, read_progress
from kvorum.dynamodb.move.remote.equality import stream_of
from kvorum.dynamodb.move.remote.table import RemoteTable
from kvorum.dynamodb.move.stream import StreamGap, StreamReader
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.errors import CommandFailed


class SavedMoves(NamedTuple):
    """The saved moves between two tables."""

    forward: Progress | None  # From the source to the target.
    backward: Progress | None

    @property
    def is_backward_latest(self) -> bool:
        if self.backward is None:
            return False
        return self.forward is None or self.backward.number >= self.forward.number


def saved_moves(source: RemoteTable, target: RemoteTable) -> SavedMoves:
    return SavedMoves(
        read_progress(target.endpoint, target.name, source.identity, target.identity),
        read_progress(source.endpoint, source.name, target.identity, source.identity),
    )


def both_ways(table: str) -> CommandFailed:
    return CommandFailed(
        f"{table} is being moved in the opposite direction, and copying both ways would replace "
        "new items with old ones. Finish that move with --cut-over first. To abandon it instead, "
        "stop it, and delete its incomplete copy"
    )


def check_repairable(source: RemoteTable, target: RemoteTable) -> None:
    """Raise ``CommandFailed`` if a repair would interfere with a move, or destroy its result."""
    moves = saved_moves(source, target)
    if moves.backward and moves.is_backward_latest:
        if moves.backward.stage != Stage.CUT_OVER:
            raise both_ways(source.name)
    elif moves.forward and moves.forward.stage == Stage.CUT_OVER:
        raise CommandFailed(
            f"{source.name} was cut over to the target, so a repair would replace the "
            "application's new items with old ones"
        )
    elif moves.forward:
        raise CommandFailed(
            f"{source.name} is being moved, and a second writer could put old items over new ones. "
            "To repair the copy, run `kvorum dynamodb move` with --from-start and --overwrite"
        )


def choose_move(
    source: RemoteTable, target: RemoteTable, overwrite: bool, from_start: bool, threads: Executor
) -> tuple[Progress, bool]:
    """Return the move to run, and whether it is new. Raises ``CommandFailed``."""
    forward, backward = moves = saved_moves(source, target)
    if not moves.is_backward_latest:
        backward = None
        if forward and not from_start:
            return forward, False
    if backward and backward.stage != Stage.CUT_OVER:
        raise both_ways(source.name)
    is_empty = target.is_empty()
    if not (is_empty or overwrite):
        cause = _change_since(backward, target, threads) if backward else "already has items"
        if cause:
            raise CommandFailed(
                f"the table {target.name} in the target {cause}. The move would delete or replace "
                "every item that differs from the source. If you want that, pass --overwrite"
            )
    number = 1 + max((move.number for move in moves if move), default=0)
    view_type = stream_of(source.description)
    own_stream = "" if view_type == "none" else view_type
    if forward and not backward:  # The stream may be the one that the earlier attempt has enabled.
        own_stream = forward.own_stream
    first = Pass(Stage.COPYING if is_empty else Stage.COMPARING)
    return Progress(source.identity, target.identity, number, own_stream, first), True


def _change_since(cutover: Progress, old_table: RemoteTable, threads: Executor) -> str:
    """Say why the old table of a finished move may have data of its own, or return nothing."""
    assert cutover.stream is not None
    writes = [True] if cutover.late_writes else []

    def note(changes: list[tuple[Item, bool]]) -> None:
        if not all(is_expiry for _, is_expiry in changes):
            writes.append(True)

    reader = StreamReader(old_table.endpoint, cutover.stream, note, threads)
    reader.confirm_end()
    try:
        while not (writes or reader.is_at_end):
            reader.poll()
    except StreamGap as gap:
        return f"may have been written since its cutover, which its stream cannot show ({gap})"
    return "has been written since its cutover" if writes else ""

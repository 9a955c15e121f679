"""Ends the copying of all tables together, once their writers have stopped."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from kvorum.dynamodb.move.progress import Pass, Stage
from kvorum.dynamodb.move.remote.table import RemoteTable
from kvorum.dynamodb.move.table_move import TableMove
from kvorum.dynamodb.move.table_setup import enable_stream, has_backup
from kvorum.errors import CommandFailed

# The streams must show no write for this long. AWS adds a record within about a second.
QUIET_SECONDS: Final = 5.0


def check_backup(source: RemoteTable, target: RemoteTable, without_backup: bool) -> None:
    """Raise ``CommandFailed`` if the cutover would end a table's point-in-time recovery."""
    if without_backup or has_backup(target):
        return
    remedy = "Enable point-in-time recovery for it"
    if target.endpoint.is_kvorum:
        remedy = "Start one with `kvorum backup LOCATION --continuous`"
    if has_backup(source):
        raise CommandFailed(
            f"{source.name} was not cut over, because it has a continuous backup in the source, "
            f"but none is known in the target. {remedy}, or pass --without-backup"
        )
    target.endpoint.out.note(
        f"{target.name}: no continuous backup is known in the target. {remedy}"
    )


def cut_over(moves: list[TableMove], tick: Callable[[], None]) -> None:
    """Wait until the copies are complete and the sources are quiet, and record the cutover.

    ``tick`` pauses briefly, and raises if the command is stopping.
    """
    is_reported = False
    while not _try_to_cut_over(moves, tick):
        if not is_reported and all(move.is_ready for move in moves):
            is_reported = True
            moves[0].out.note(
                "the source has recent writes, so the cutover waits until they have stopped"
            )
    for move in moves:
        move.save()


def _try_to_cut_over(moves: list[TableMove], tick: Callable[[], None]) -> bool:
    while not all(move.is_ready for move in moves):
        tick()
    began = time.monotonic()

    def is_quiet() -> bool:
        return all(move.is_ready and move.written_at < began for move in moves)

    while is_quiet() and time.monotonic() - began < QUIET_SECONDS:
        tick()
    if not is_quiet():
        return False
    read_to_end(moves, tick, lambda: not is_quiet())
    with _between_polls(moves):
        if not is_quiet():
            return False
        # The target's stream begins only now, so that its consumers do not see the copied items.
        for move in moves:
            if move.progress.own_stream:
                enable_stream(move.target, move.progress.own_stream)
        for move in moves:
            move.progress.current = Pass(Stage.CUT_OVER)
    return True


def read_to_end(
    moves: list[TableMove], tick: Callable[[], None], gives_up: Callable[[], bool]
) -> None:
    """Wait until each stream has been read to its end, judging only by new requests."""
    with _between_polls(moves):
        for move in moves:
            if move.reader is not None:
                move.reader.confirm_end()
    left = moves
    while left and not gives_up():
        tick()
        with _between_polls(left):
            left = [
                move
                for move in left
                if not (move.has_way_back or (move.reader and move.reader.is_at_end))
            ]


@contextmanager
def _between_polls(moves: list[TableMove]) -> Iterator[None]:
    with ExitStack() as stack:
        for move in moves:
            move.is_paused = True
            stack.callback(setattr, move, "is_paused", False)
        for move in moves:
            stack.enter_context(move.between_polls)
        yield

"""Makes each call in its own forked copy of a cluster, so that no cell depends on another."""

import gc
import logging
import os
import pickle
import re
import traceback
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple, TypeVar

import kvorum
from tests.outages import calls, dynamodb_calls, read_back, saving_calls
from tests.outages.application import Application, Call, WrongResult
from tests.outages.cluster import NOTICE_SECONDS, DynamoDBError, OutageCluster
from tests.outages.rule import OK, STALE, WARNED, Loss, Placement, Result, Role, Rule
from tests.outages.situations import SITUATIONS, Shape, Situation

CALLS: Final = (*calls.CALLS, *dynamodb_calls.CALLS, *saving_calls.CALLS)
T = TypeVar("T")


class Cell(NamedTuple):
    name: str
    result: Result
    objection: str  # Empty if the rule accepts the result.


def cell_name(situation: Situation, row: str) -> str:
    return f"{situation.name}: {row}"


def calls_of(shape: Shape) -> list[Call]:
    if shape.has_users:
        # A secure cluster differs only in what a node must know before it serves a client.
        return [call for call in CALLS if Role.METADATA in call.needs]
    offered = [call for call in CALLS if not call.shapes or shape in call.shapes]
    return [call for call in offered if not call.needs_users]


def rows_of(shape: Shape) -> list[str]:
    return [call.name for call in calls_of(shape)] + [read_back.NAME] * (not shape.has_users)


def prepare(cluster: OutageCluster) -> tuple[Application, Placement]:
    app = Application(cluster)
    dynamodb_calls.prepare(app)
    cluster.sleep(NOTICE_SECONDS)
    return app, cluster.placement(app.client)


def measure(pattern: str) -> Iterator[Cell]:
    """Yield the cells whose names match a regular expression."""
    selected = {
        one: [row for row in rows_of(one.shape) if re.search(pattern, cell_name(one, row))]
        for one in SITUATIONS
    }
    for shape, situations in groupby(filter(selected.get, selected), lambda one: one.shape):
        with OutageCluster(shape) as cluster:
            app, placement = prepare(cluster)
            app.client.close()
            for situation in situations:
                rule = Rule(situation, placement)
                yield from _measure_situation(app, situation, rule, selected[situation])


def _measure_situation(
    app: Application, situation: Situation, rule: Rule, rows: list[str]
) -> Iterator[Cell]:
    if chosen := [call for call in CALLS if call.name in rows]:
        results = in_copy(partial(_run_situation, app, situation, chosen))
        for call, result in zip(chosen, results, strict=True):
            objection = rule.objection(call.needs, call.waits, result)
            yield Cell(cell_name(situation, call.name), result, objection)
    if read_back.NAME in rows:
        losses = in_copy(partial(_read_back, app, situation))
        objection = rule.objection_to_losses(losses)
        outcome = "LostData" if objection else STALE if losses else OK
        result = Result(outcome, 0, "; ".join(loss.text for loss in losses))
        yield Cell(cell_name(situation, read_back.NAME), result, objection)


def _enter(app: Application, situation: Situation) -> None:
    gc.disable()  # A collection would make each copy duplicate the whole heap.
    logging.disable()
    app.cluster.beside = situation.beside


def _read_back(app: Application, situation: Situation) -> list[Loss]:
    _enter(app, situation)
    losses = read_back.ReadBack(app, situation).run()
    assert not app.cluster.failures, (situation.name, app.cluster.failures)
    return losses


def _run_situation(app: Application, situation: Situation, chosen: list[Call]) -> list[Result]:
    _enter(app, situation)
    if situation.old_client:
        app.connect()
        app.use_all_tables()
        dynamodb_calls.use_all_tables(app)
    app.cluster.inject(situation)
    return [in_copy(partial(_run_call, app, situation, call)) for call in chosen]


def _run_call(app: Application, situation: Situation, call: Call) -> Result:
    cluster = app.cluster
    began, outcome, text = cluster.now, OK, ""
    with warnings.catch_warnings(record=True, action="always", category=UserWarning) as warned:
        try:
            if not situation.old_client:
                app.connect()
            if situation.broken_link:
                dynamodb_calls.repeat_requests(app)
            call.run(app)
        except DynamoDBError as error:
            outcome, text = error.args
        except kvorum.BatchFailed as error:
            (failure,) = error.results  # The table's bulk calls have one item.
            outcome, text = type(failure).__name__, str(failure)
        except (kvorum.KvorumError, WrongResult) as error:
            outcome, text = type(error).__name__, str(error)
    if warned and outcome in (OK, WrongResult.__name__):
        outcome, text = WARNED, str(warned[0].message)
    assert not cluster.failures, (cell_name(situation, call.name), cluster.failures)
    return Result(outcome, (cluster.now - began) / 1e6, cluster.with_node_names(text))


def in_copy(job: Callable[[], T]) -> T:
    """Run a job in a forked process, and return its result."""
    reader, writer = os.pipe()
    if not (child := os.fork()):
        try:
            with open(writer, "wb") as pipe:
                try:
                    pickle.dump((job(), ""), pipe)
                except Exception:
                    pickle.dump((None, traceback.format_exc()), pipe)
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader, "rb") as pipe:
        data = pipe.read()
    os.waitpid(child, 0)
    result, failure = pickle.loads(data)
    assert not failure, failure
    return result

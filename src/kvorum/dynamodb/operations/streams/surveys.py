"""Surveys the logs of a shard for one request (``features/atomic/log_survey.py``).

A survey fails if the topology changes meanwhile, which it does many times during a join, or if a
busy member responds late. Reading every log instead would take a request for each partition, and an
election for many, just when the nodes are busiest. A survey is therefore repeated for up to two
seconds, and only then are the undecided logs read.
"""

from functools import partial
from typing import Final

from kvorum.base.backoff import Backoff
from kvorum.base.durations import CHECK_TIMEOUT
from kvorum.dynamodb.operations.node_call import NodeCall
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.log_survey import LogSurvey

UNDECIDED_MAX: Final = 4  # Reading this many logs is cheaper than another survey.
# The pauses between surveys, in which a new topology reaches the other members.
FIRST_PAUSE_US: Final = 2_000
PAUSE_MAX_US: Final = 100_000


def survey_logs(call: NodeCall, table: bytes, first: int, positions: list[int]) -> Steps[LogSurvey]:
    """Find out which of the logs from ``first`` on may have changes at or after ``positions``."""
    ask = partial(call.node.feature(AtomicTables).log_surveys.survey, table, first, positions)
    until = call.env.now + CHECK_TIMEOUT.us
    backoff = Backoff(FIRST_PAUSE_US, PAUSE_MAX_US)
    survey: LogSurvey = yield from call.wait_for(ask)
    while survey.undecided > UNDECIDED_MAX and call.env.now < until:
        yield from call.pause(backoff.next_pause_us() / 1_000_000)
        survey = yield from call.wait_for(partial(ask, is_repeat=True))
    return survey

"""A seed produces the same trace in every process, regardless of Python's hash seed."""

import re
from pathlib import Path

import pytest

from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import run_plan
from kvorum.simulator.trace_formatter import STATUS_NAMES
from kvorum.wire import batch_client
from tests.support.seeds import first_seed, traces

COUNT = 2


@pytest.mark.long
def test_seed_gives_the_same_trace_regardless_of_hash_randomization() -> None:
    lines = traces(COUNT, PYTHONHASHSEED="1")
    assert lines == traces(COUNT, PYTHONHASHSEED="2")
    digests = [line.split()[1] for line in lines]
    assert len({*digests}) == COUNT, "each seed must have its own trace"
    recorded = run_plan(with_variations(draw_plan(first_seed())), keep_trace=True)
    assert recorded.digest == digests[0], "recording the trace must not change it"
    assert len(recorded.text.splitlines()) > 100


def test_every_replica_response_status_has_a_name_in_traces() -> None:
    """A status without a name would crash any run that records a trace."""
    document = Path(batch_client.__file__).read_text()
    statuses = document[document.index("\nOK: Final") : document.index("\nDISCONNECTED")]
    names = re.findall(r"^([A-Z_]+): Final = \d+", statuses, re.MULTILINE)
    assert len(names) == len(STATUS_NAMES) - STATUS_NAMES.count("retired status")
    for name in names:
        word = STATUS_NAMES[getattr(batch_client, name)]
        assert name.split("_")[0].lower() in word

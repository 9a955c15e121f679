"""Counts the bytes that real nodes and clients send over a link with limited bandwidth."""

import pytest

from benchmarks.slow_link.comparison import measure
from scripts import compiled
from tests.support.requirements import requires


@pytest.mark.long
@requires("namespaces", "packet-filter")
@pytest.mark.parametrize("scenario", ["atomic-tls", "backup"])
def test_data_crosses_a_slow_link_once(scenario):
    result = measure(compiled.SOURCE, scenario, 4)
    assert not result["error"]
    # This leaves room for one repeated value, in case a busy machine has stalled a node.
    assert 1 <= result["carried_per_needed"] < 1.5

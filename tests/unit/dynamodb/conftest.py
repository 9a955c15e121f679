"""What tests of streams begin with."""

import pytest

from tests.support.fakes.streams import Streamed


@pytest.fixture
def table() -> Streamed:
    """A table with a stream, at a node of its own."""
    return Streamed()

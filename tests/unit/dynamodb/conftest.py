"""What tests of streams begin with."""

import pytest

from tests.support.fakes.streams import StreamedTable


@pytest.fixture
def table() -> StreamedTable:
    """A table with a stream, at a node of its own."""
    return StreamedTable()

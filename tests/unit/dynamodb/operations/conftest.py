"""Fixtures for the DynamoDB Streams tests."""

import pytest

from tests.support.fakes.streams import StreamedTable


@pytest.fixture
def table() -> StreamedTable:
    """A table with a stream enabled, on a new single-node cluster."""
    return StreamedTable()

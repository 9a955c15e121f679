"""Importing an export returns the original records, whichever bytes they contain."""

import io

from hypothesis import given
from hypothesis import strategies as st

from kvorum.cli.data.export import COLUMNS, csv_line, csv_lines, record_line
from kvorum.cli.importer.data_warnings import DataWarnings
from kvorum.cli.importer.readers import lines_of
from kvorum.cli.importer.row_mapping import Columns, Row, read_rows
from kvorum.client.listing import Record
from kvorum.client.results import Found
from kvorum.model.records.record import Value, pack_value
from kvorum.wire.client_frames import FOUND

CELLS = st.binary(max_size=8) | st.text("'=+-@\t\r\n ,;\"1a\0\ufeff", max_size=5).map(str.encode)


def record(key: bytes, sort_key: bytes, values: list[bytes]) -> Record[bytes]:
    versions = [
        Value(pack_value(bytes([at + 1]) * 16, at + 1, 0, b"p" * 16, False, b"", value))
        for at, value in enumerate(values)
    ]
    return Record(key, sort_key, Found(versions, b"context", FOUND, 1, (1,)))


@given(
    st.dictionaries(
        st.tuples(CELLS.filter(bool), CELLS), st.lists(CELLS, min_size=1, max_size=3), max_size=3
    )
)
def test_each_form_gives_back_what_it_was_made_of(
    stored: dict[tuple[bytes, bytes], list[bytes]],
) -> None:
    records = [record(*place, values) for place, values in stored.items()]
    header = csv_line(COLUMNS)
    for text in (
        b"".join(map(record_line, records)),
        header + b"".join(csv_lines(one, False) for one in records),
        header + b"".join(csv_lines(one, True) for one in records),
    ):
        rows = read_rows(lines_of(io.BytesIO(text), ""), None, Columns(), DataWarnings())
        found = {}
        for row in rows:
            assert isinstance(row, Row), row
            found[row.key, row.sort_key] = [value.data for value in row.values]
        assert found == stored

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
        Value(pack_value(bytes([index + 1]) * 16, index + 1, 0, b"p" * 16, False, b"", value))
        for index, value in enumerate(values)
    ]
    return Record(key, sort_key, Found(versions, b"context", FOUND, 1, (1,)))


@given(
    st.dictionaries(
        st.tuples(CELLS.filter(bool), CELLS), st.lists(CELLS, min_size=1, max_size=3), max_size=3
    )
)
def test_export_and_import_round_trip_in_every_format(
    stored: dict[tuple[bytes, bytes], list[bytes]],
) -> None:
    records = [record(*keys, values) for keys, values in stored.items()]
    header = csv_line(COLUMNS)
    for text in (
        b"".join(map(record_line, records)),
        header + b"".join(csv_lines(exported, False) for exported in records),
        header + b"".join(csv_lines(exported, True) for exported in records),
    ):
        rows = read_rows(lines_of(io.BytesIO(text), ""), None, Columns(), DataWarnings())
        imported = {}
        for row in rows:
            assert isinstance(row, Row), row
            imported[row.key, row.sort_key] = [value.data for value in row.values]
        assert imported == stored

"""Importing an export returns the original records, whichever bytes they contain."""

import io

from hypothesis import given
from hypothesis import strategies as st

from kvorum.cli.data.export import COLUMNS, csv_line, csv_lines, record_line
from kvorum.client.listing import Record
from kvorum.client.results import Found
from kvorum.importer.data_warnings import DataWarnings
from kvorum.importer.readers import lines_of
from kvorum.importer.row_mapping import Columns, Row, read_rows
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import decode_change, encode_element_write, pack_field
from kvorum.model.records.record import Value, pack_value
from kvorum.wire.client_frames import FOUND, RESOLUTION_SHIFT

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
        header + b"".join(map(csv_lines, records)),
    ):
        rows = read_rows(lines_of(io.BytesIO(text), ""), None, Columns(), DataWarnings())
        imported = {}
        for row in rows:
            assert isinstance(row, Row), row
            imported[row.key, row.sort_key] = [value.data for value in row.values]
        assert imported == stored


ELEMENT_DATA = CELLS | st.sampled_from(
    [b'"vip"', b"1e3", b"[1, 2]", b'{"base64":"AA=="}', b"NaN", b'"\\ud800"', b"9" * 30, b"-0"]
)
ELEMENT_TYPES = st.sampled_from([b"", b"text/plain", b"application/json"])


@given(
    st.sampled_from([Resolution.SET, Resolution.MAP]),
    st.lists(st.tuples(CELLS, ELEMENT_DATA, ELEMENT_TYPES), min_size=1, max_size=3),
)
def test_sets_and_maps_round_trip_with_any_elements(resolution: Resolution, parts) -> None:
    is_map = resolution is Resolution.MAP
    stored = [(kind, pack_field(name, data) if is_map else data) for name, data, kind in parts]
    versions = [
        Value(pack_value(bytes([number]) * 16, number, 0, b"p" * 16, False, *each))
        for number, each in enumerate(stored, 1)
    ]
    found = Found(versions, b"context", FOUND | resolution << RESOLUTION_SHIFT, 1, (1,))
    text = record_line(Record(b"key", b"", found))
    (row,) = read_rows(lines_of(io.BytesIO(text), ""), None, Columns(), DataWarnings())
    assert isinstance(row, Row), row
    written = b"".join(encode_element_write(*each) for each in stored)
    assert decode_change(row.values[0].data, resolution) == decode_change(written, resolution)

"""``kvorum delete --stdin`` deletes exactly the keys whose lines it gets from ``kvorum keys``."""

from itertools import count

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to, kvorum

NUMBERS = count()
BAD_USAGE = 2
PARTS = [*"\\\n\r\t '\"\0\x1b\xa0\u200d\u3000\ufeff\u2028én", r"\n", r"\xff", r"\\"]
KEYS = st.one_of(
    st.binary(min_size=1, max_size=8),
    st.text(min_size=1, max_size=8).map(str.encode),
    st.lists(st.sampled_from(PARTS), min_size=1, max_size=3).map("".join).map(str.encode),
)


@pytest.fixture(scope="module")
def client():
    with Cluster(nodes=1, engine="memory") as cluster, pytest.MonkeyPatch.context() as patch:
        connect_commands_to(cluster, patch)
        yield cluster.client()


@pytest.mark.long
@given(
    listed=st.sets(KEYS, min_size=1, max_size=8),
    later=st.sets(KEYS, max_size=4),
    as_json=st.booleans(),
)
@example(listed={b"\xff" * 2048, b"\xff\xfe", b"'\"\n", rb"C:\new"}, later=set(), as_json=False)
@example(listed={b"\0" * 2048, b"a\n", rb"a\n"}, later=set(), as_json=True)
@example(listed={b"a\n", rb"a\n"}, later=set(), as_json=False)
@example(listed={b"a\n"}, later={rb"a\n"}, as_json=False)
def test_listed_keys_and_no_others_are_deleted(client, listed, later, as_json):
    name = client.create_table(f"listed{next(NUMBERS)}", resolution="lww").name
    table = client.table(name)

    def lines():
        return kvorum("keys", "--table", name, *["--json"] * as_json).out.split("\n")[:-1]

    table.set_many(dict.fromkeys(listed, b""))
    given_lines = lines()
    table.set_many(dict.fromkeys(later, b""))
    all_lines = lines()
    is_ambiguous = any(all_lines.count(line) > 1 for line in given_lines)
    result = kvorum(
        "delete", "--table", name, "--stdin", "--yes", stdin="\n".join(given_lines).encode()
    )
    left = {key if isinstance(key, bytes) else key.encode() for key in table.keys()}  # noqa: SIM118
    assert (result.code, left) == (
        (BAD_USAGE, listed | later) if is_ambiguous else (0, later - listed)
    )
    client.drop_table(name)

"""Which keys a SELECT reads, and which reads of indexes PartiQL refuses."""

import pytest

from kvorum.dynamodb.operations.partiql import execute
from tests.support.fakes.dynamodb import DynamoNode, index, keys, refused, table

KEYS_ONLY = {"ProjectionType": "KEYS_ONLY"}


@pytest.fixture(scope="module")
def client():
    """A client for a table ``songs`` in which bands ``a`` and ``b`` each have songs 0 to 11."""
    client = DynamoNode().boto3()
    several = index("several", "year") | {"KeySchema": keys("year") + keys("song")}
    client.create_table(
        **table(
            "songs",
            "band song:N",
            "year:N",
            GlobalSecondaryIndexes=[index("global", "year", **KEYS_ONLY), several],
            LocalSecondaryIndexes=[index("local", "band", "year", **KEYS_ONLY)],
        )
    )
    for band in "ab":
        for song in range(12):
            values = f"'band': '{band}', 'song': {song}, 'year': {song // 2}, 'text': 'la'"
            client.execute_statement(Statement=f"INSERT INTO songs VALUE {{{values}}}")
    return client


def pages(client, source, where, **options):
    """Return the keys of each page, such as ``a1 a2``, and the read units of all pages."""
    found, units = [], 0
    while True:
        page = client.execute_statement(
            Statement=f"SELECT band, song FROM {source} WHERE {where}",
            ReturnConsumedCapacity="TOTAL",
            **options,
        )
        found.append(" ".join(item["band"]["S"] + item["song"]["N"] for item in page["Items"]))
        units += page["ConsumedCapacity"]["CapacityUnits"]
        if "NextToken" not in page:
            return found, units
        options["NextToken"] = page["NextToken"]


@pytest.mark.parametrize(
    ("where", "expected", "units"),
    [
        ("band = 'a' AND song IN [11, 9, 10, 9.0]", ["a9 a10", "a11"], 1.5),
        ("band = 'a' AND (song = 11 OR song = 9) ORDER BY song DESC", ["a11 a9"], 1),
        ("band = 'a' AND song IN [9, 50] AND text = 'la'", ["a9"], 1),
        ("band IN ['a', 'b'] AND song IN [9, 8] ORDER BY band DESC", ["b8 b9", "a8 a9"], 2),
        ("(band = 'b' AND song = 9) OR (band = 'a' AND song = 8)", ["b9 a8"], 1),
    ],
)
def test_select_reads_only_the_keys_that_it_lists(client, where, expected, units):
    assert pages(client, "songs", where, Limit=2) == (expected, units)


@pytest.mark.parametrize(
    ("source", "where", "expected"),
    [
        ("songs", "(band = 'a' AND song = 1) OR (band = 'a' AND song > 10)", "a1 a11"),
        ("songs", "(band = 'a' AND song > 10) OR (band = 'a' AND song = 1)", "a1 a11"),
        ("songs", "band = 'a' AND song IN [1, 'two']", "a1"),
        ("songs", "(band = 'a' AND song = 1) OR (year = 9)", "a1"),
        ('"songs"."local"', "band = 'a' AND year IN [5, 0]", "a0 a1 a10 a11"),
        ('"songs"."global"', "text = 'la'", ""),
        ('"songs"."local"', "text = 'la'", ""),
        ('"songs"."global"', "text IS MISSING AND song = 3", "a3 b3"),
    ],
)
def test_select_returns_each_matching_item_once(client, source, where, expected):
    found, _ = pages(client, source, where, Limit=1)
    assert sorted(" ".join(found).split()) == expected.split()


def test_token_of_a_plan_that_read_whole_partitions_is_refused(client, monkeypatch):
    where = "band = 'a' AND song IN [0, 5]"
    with monkeypatch.context() as other_plan:
        other_plan.setattr(execute, "key_reads", lambda *_: None)
        statement = f"SELECT band, song FROM songs WHERE {where}"
        token = client.execute_statement(Statement=statement, Limit=3)["NextToken"]
    assert "NextToken" in refused(client.execute_statement, Statement=statement, NextToken=token)


@pytest.mark.parametrize(
    ("statement", "term"),
    [
        ("SELECT * FROM songs.several WHERE year = 1 AND song = 2", "multi-attribute"),
        ("SELECT * FROM songs.local WHERE band = 'a' AND text = 'la'", "filter attributes: [text]"),
        ("SELECT * FROM songs.global WHERE year = 1 AND text = 'la'", "filter attributes: [text]"),
    ],
)
def test_index_read_that_aws_refuses_is_refused(client, statement, term):
    assert term in refused(client.execute_statement, Statement=statement)


@pytest.mark.parametrize("name", ["local", "missing"])
def test_batches_and_transactions_do_not_read_indexes(client, name):
    where = "WHERE band = 'a' AND song = 1"
    statements = [
        {"Statement": f"SELECT * FROM {one} {where}"} for one in (f'songs."{name}"', "songs")
    ]
    of_index, of_table = client.batch_execute_statement(Statements=statements)["Responses"]
    assert (of_index["Error"]["Code"], "Item" in of_table) == ("ValidationError", True)
    assert "indices" in refused(client.execute_transaction, TransactStatements=statements[:1])

"""With the arguments of DynamoDB Local, tables are stored whenever that program stores them."""

from pathlib import Path

import pytest

from kvorum.cli.dynamodb.local_arguments import DEFAULT_DATA, translate
from kvorum.cli.framework.parser import UsageError
from kvorum.local.child_processes import TOPOLOGY_FILE
from tests.support.mentions import assert_mentions


@pytest.fixture(autouse=True)
def empty_current_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("", ""),
        ("--strict", "--strict"),
        ("-jar DynamoDBLocal.jar", f"--data {DEFAULT_DATA}"),
        ("-sharedDb --strict", f"--strict --data {DEFAULT_DATA}"),
        ("-port 8001", f"--listen-port 8001 --data {DEFAULT_DATA}"),
        ("-Xmx1G -jar DynamoDBLocal.jar -sharedDb -inMemory", ""),
        ("-sharedDb -dbPath tables", "--data tables"),
        ("-sharedDb --data=tables", "--data=tables"),
    ],
)
def test_tables_are_stored_unless_in_memory_is_given(words: str, expected: str) -> None:
    assert translate(words.split()) == expected.split()


@pytest.mark.parametrize(
    "words", ["-inMemory -dbPath a", "-inMemory --data a", "-dbPath a --data b"]
)
def test_two_places_for_the_tables_are_refused(words: str) -> None:
    with pytest.raises(UsageError, match="exclude each other"):
        translate(words.split())


@pytest.mark.parametrize("name", ["shared-local-instance.db", "AKID_eu-west-1.db"])
@pytest.mark.parametrize("db_path", ["", "tables"])
def test_first_start_beside_a_database_of_dynamodb_local_is_refused(
    name: str, db_path: str
) -> None:
    words = ["-dbPath", db_path] if db_path else ["-sharedDb"]
    data = Path(db_path or DEFAULT_DATA)
    data.mkdir()
    Path(db_path, name).touch()
    with pytest.raises(UsageError) as refusal:
        translate(words)
    assert_mentions(str(refusal.value), name, "-dbPath", "kvorum import")
    assert translate(["-inMemory"]) == []
    (data / TOPOLOGY_FILE).touch()
    assert translate(words) == ["--data", str(data)]


def test_database_of_another_program_in_the_current_directory_is_ignored() -> None:
    Path("my_shop.db").touch()
    assert translate(["-sharedDb"]) == ["--data", DEFAULT_DATA]

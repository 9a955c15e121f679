"""Tests for translating PartiQL statements into DynamoDB reads and writes."""

from typing import Any

import pytest

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.partiql.parser import parse_statement
from kvorum.dynamodb.operations.partiql.translate import Expressions, Statement

A, B, ONE, TWO = {"S": "a"}, {"S": "b"}, {"N": "1"}, {"N": "2"}
ITEM: dict[str, Any] = {
    "pk": A, "sk": ONE, "l": {"L": [ONE]}, "s": {"SS": ["x"]}, "m": {"M": {"a": {"L": [TWO]}}},
    "none": {"NULL": True},
}  # fmt: skip

CONDITIONS = {
    "pk = 'a' AND (sk > 1 OR m.a[0] >= 2)": True,
    "sk BETWEEN 0 AND 1 AND sk IN [3, 1] AND pk IN ('a')": True,
    "absent IS MISSING AND l IS NOT MISSING AND none IS NULL": True,
    "NOT contains(\"s\", 'y') AND begins_with(pk, '') AND size(l) = 1": True,
    "attribute_exists(pk) = true AND begins_with(pk, 'b') <> TRUE": True,
    "attribute_exists(pk) = false OR pk IS BOOL": False,
    "pk != 'a' OR sk NOT IN [1] OR 1 > sk": False,
    "pk = 'a' -- a comment\n AND /* another\none */ sk > - 1 -- and a last one": True,
}


@pytest.mark.parametrize(("where", "expected"), CONDITIONS.items())
def test_where_clause_evaluates_as_condition(where: str, expected: bool) -> None:
    condition = parse_statement(f"select * from T where {where}").where
    assert condition is not None
    assert condition.holds(ITEM) is expected


PARTITIONS: dict[str, list[str] | None] = {
    "pk = 'a'": ["#0 = :0"],
    "sk > 1 AND pk = 'a' AND l IS MISSING": ["#0 = :0 AND #1 > :1"],
    "pk IN ['a', 'b', 'a']": ["#0 = :0", "#0 = :0"],
    "pk = 'a' OR pk = 'b'": ["#0 = :0", "#0 = :0"],
    "pk = 'a' OR sk = 1": None,
    "NOT pk = 'a'": None,
}


@pytest.mark.parametrize(("where", "expected"), PARTITIONS.items())
def test_where_clause_on_partition_key_translates_to_key_conditions(
    where: str, expected: list[str] | None
) -> None:
    statement = parse_statement(f'SELECT * FROM "T"."I" WHERE {where} ORDER BY sk DESC;')
    assert (statement.table, statement.index_name, statement.order) == ("T", "I", (("sk", True),))
    partitions = statement.partitions("pk", "sk")
    assert expected == (partitions and [Expressions().text(partition) for partition in partitions])


def test_update_statement_translates_to_update_and_condition_expressions() -> None:
    statement = parse_statement(
        "UPDATE T SET a.b[0] = size(c) + ? SET s = set_add(s, <<'y'>>), d = list_append(d, [2])"
        " REMOVE e WHERE pk = 'a' AND (c IN [1, 2] OR NOT (a BETWEEN 1 AND 2 AND d IS MISSING))",
        [ONE],
    )
    assert statement.where is not None
    expressions = Expressions()
    assert expressions.update(statement.changes) == (
        "SET #0.#1[0] = size(#2) + :0, #4 = list_append(#4, :2) ADD #3 :1 REMOVE #5"
    )
    assert expressions.text(statement.where.root) == (
        "#6 = :3 AND (#2 IN (:4, :5) OR NOT (#0 BETWEEN :6 AND :7 AND attribute_not_exists(#4)))"
    )
    assert list(expressions.names.values()) == ["a", "b", "c", "s", "d", "e", "pk"]


def test_selected_column_is_named_after_last_path_component() -> None:
    statement = parse_statement("SELECT pk, m.a[0], absent FROM T")
    assert statement.row(ITEM) == {"pk": A, "a[0]": TWO}


def test_insert_builds_item_from_literals_and_parameters() -> None:
    text = "INSERT INTO T VALUE {'pk': ?, 'm': {'l': [-1.50, TRUE, NULL, 'it''s']}, 's': <<1, 2>>}"
    assert parse_statement(text, [A]) == Statement(
        "INSERT",
        "T",
        item={
            "pk": A,
            "m": {
                "M": {"l": {"L": [{"N": "-1.5"}, {"BOOL": True}, {"NULL": True}, {"S": "it's"}]}}
            },
            "s": {"NS": ["1", "2"]},
        },
    )


MALFORMED = "Statement wasn't well formed, can't be processed: "
REFUSED = {
    "": MALFORMED + "Expected data manipulation",
    "DROP TABLE T": MALFORMED + "Expected data manipulation",
    "UPDATE a-b SET c = 1 WHERE d = 1": MALFORMED + "Expected data manipulation",
    "NOT a b": MALFORMED + "Expected data manipulation",
    "this fails": MALFORMED + "Unexpected token after expression",
    "SELECT * FROM T WHERE": MALFORMED + "Unexpected term",
    "SELECT * FROM T WHERE a =": MALFORMED + "Missing right-hand side expression of infix operator",
    "SELECT * FROM T WHERE a = 1 b": MALFORMED + "Unexpected token after expression",
    "SELECT * T": MALFORMED + "Expected FROM after SELECT list",
    "DELETE T": MALFORMED + "Expected FROM after DELETE",
    "INSERT INTO VALUE {}": MALFORMED + "Expected identifier for simple path",
    "UPDATE T SET a.": MALFORMED + "Invalid path dot component",
    "UPDATE T SET a WHERE b = 1": MALFORMED + "Expected '='",
    "DELETE FROM T RETURNING ALL": MALFORMED
    + "Expected ( MODIFIED | ALL ) ( NEW | OLD ) in each returning element.",
    "SELECT * FROM WHERE a = 1": MALFORMED + "Unexpected keyword",
    "SELECT * FROM T WHERE a = 'b": MALFORMED + "Unexpected term",
    "UPDATE T SET a = set_add(a, 'x') WHERE a = 1": MALFORMED
    + "set_add takes the attribute that is set, and a set",
    "SELECT * FROM T WHERE a = ?": "Number of parameters in request and statement don't match.",
    "SELECT * FROM T ORDER BY a": "Must have WHERE clause in the statement when using ORDER BY"
    " clause.",
    "SELECT * FROM T\nLIMIT 10": "Unsupported clause: LIMIT at 2:7:2",
    "SELECT count(*) FROM T": "Unexpected path component at 1:8:5",
    "SELECT * FROM T WHERE " + "(" * 4000: MALFORMED + "The statement is nested too deeply",
    "INSERT INTO T VALUE " + "[" * 8000: MALFORMED + "The statement is nested too deeply",
}


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(("text", "expected"), REFUSED.items(), ids=lambda text: text[:30])
def test_malformed_statement_is_rejected(text: str, expected: str) -> None:
    with pytest.raises(Failure) as caught:
        parse_statement(text)
    assert caught.value.message == expected


def test_statement_with_too_many_keys_or_list_values_is_rejected() -> None:
    equal = " OR ".join(f"pk = {number}" for number in range(51))
    with pytest.raises(Failure, match="at most 50 partition keys"):
        parse_statement(f"SELECT * FROM T WHERE {equal}").partitions("pk", None)
    with pytest.raises(Failure, match="at most 100 values"):
        parse_statement(f"SELECT * FROM T WHERE a IN [{', '.join('1' * 101)}]")


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_write_statement_requires_equality_on_all_key_attributes() -> None:
    statement = parse_statement("DELETE FROM T WHERE pk = 'a' AND sk > 1")
    with pytest.raises(Failure, match="does not contain a mandatory equality on all key"):
        statement.key(["pk", "sk"])

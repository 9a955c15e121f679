"""Which line of a stack strict mode blames, and which behaviors are accepted for that line."""

import json

import pytest

from kvorum.dynamodb.check.strict.accepted_findings import AcceptedFindings
from kvorum.dynamodb.check.strict.call_sites import CallSites, Line
from kvorum.dynamodb.check.strict.call_stacks import Frame

PACKAGES = ".venv/lib/site-packages"
FRAMES = {
    "botocore": ("botocore.client", f"{PACKAGES}/botocore/client.py"),
    "vendored": ("boto3.resources.action", "lambda/boto3/resources/action.py"),
    "aioboto3": ("aioboto3.resources.action", f"{PACKAGES}/aioboto3/resources/action.py"),
    "pynamodb": ("pynamodb.models", f"{PACKAGES}/pynamodb/models.py"),
    "tracer": ("tracer", f"{PACKAGES}/tracer.py"),
    "installed": ("shop.orders", f"{PACKAGES}/shop/orders.py"),
    "standard": ("json", json.__file__),
    "generated": ("shop", "<string>"),
    "program": ("queue", "shop/queue.py"),
    "plugin": ("fixtures", "fixtures.py"),
    "setup": ("_pytest.fixtures", f"{PACKAGES}/_pytest/fixtures.py"),
    "hook": ("pluggy._callers", f"{PACKAGES}/pluggy/_callers.py"),
    "helper": ("tests.factories", "tests/factories.py"),
    "test": ("shop.checks", "shop/checks.py"),
}


@pytest.mark.parametrize(
    ("stack", "file", "is_test"),
    [
        ("botocore vendored standard generated test", "shop/checks.py", True),
        ("botocore aioboto3 program test", "shop/queue.py", False),
        ("botocore pynamodb test program", "shop/checks.py", True),
        ("botocore pynamodb program test", "shop/queue.py", False),
        ("botocore tracer botocore helper test", "tests/factories.py", True),
        ("botocore test botocore program test", "shop/queue.py", False),
        ("botocore installed test", "shop/orders.py", False),
        ("botocore installed program test", "shop/queue.py", False),
        ("botocore plugin setup hook test", "fixtures.py", True),
        ("botocore standard hook program", None, False),
    ],
)
def test_responsible_line_of_a_stack(tmp_path, stack, file, is_test):
    root = tmp_path / "tests" / "project"  # The folders above the project do not matter.
    sites = CallSites(root, [])
    sites.add_test_file(root / "shop" / "checks.py")
    frames = [
        Frame(module, path if path.startswith("<") else str(root / path), 7, "f.<locals>.g")
        for module, path in map(FRAMES.get, stack.split())
    ]
    site = sites.find(tuple(frames))
    assert (site.line and site.line[:3], site.is_test) == (file and (file, 7, "f"), is_test)


SOURCE = """\
def read(table):
    # kvorum: accept stale-reads
    first = table.get_item(
        Key=key)
    for item in table.scan(
    ):  # noqa  # kvorum: accept short-pages, late-expiry (the table is tiny)
        table.get_item(Key="# kvorum: accept capacity")
    with table.batch_writer() as batch:
        batch.put_item(Item=item)  # kvorum: accept conflicts
    table.scan()  # kvorum: accept
"""


def test_comment_applies_to_its_statement_or_to_the_next_but_not_to_a_body(tmp_path):
    (tmp_path / "shop.py").write_text(SOURCE)
    accepted = AcceptedFindings([])
    lines = [Line("shop.py", number, "read", str(tmp_path / "shop.py")) for number in range(1, 11)]
    assert {line.number: found for line in lines if (found := accepted.behaviors([line]))} == {
        3: {"stale-reads"},
        4: {"stale-reads"},
        5: {"short-pages", "late-expiry"},
        6: {"short-pages", "late-expiry"},
        9: {"conflicts"},
    }
    (warning,) = accepted.invalid_comments
    assert "shop.py:10" in warning


@pytest.mark.parametrize(
    ("place", "applies"),
    [
        ("shop/orders.py:7", True),
        ("./shop/orders.py:Orders.list", True),
        ("shop/orders.py", True),
        ("shop/", True),
        ("shop/orders.py:8", False),
        ("shop/orders.py:list", False),
        ("orders.py", False),
    ],
)
def test_configured_finding_applies_to_a_line_function_file_or_folder(place, applies):
    accepted = AcceptedFindings([f"{place} short-pages, capacity  # The reason.", "# A comment."])
    lines = [Line("db.py", 7, "call", ""), Line("shop/orders.py", 7, "Orders.list", "")]
    assert accepted.behaviors(lines) == ({"short-pages", "capacity"} if applies else set())


def test_configured_finding_needs_a_behavior():
    with pytest.raises(ValueError, match="stale-reads"):
        AcceptedFindings(["shop.py:7"])

"""Runs the code on the page about vector search."""

from pathlib import Path

import pytest

from tests.support.fakes.dynamodb import DynamoNode

PAGE = Path(__file__).resolve().parents[2] / "docs" / "vector-search.md"


@pytest.mark.pure
def test_code_prints_what_the_page_says(capsys):
    code = PAGE.read_text().partition("```python\n")[2].partition("```")[0]
    exec(code, {"dynamodb": DynamoNode().boto3()})
    assert capsys.readouterr().out == code.partition("# prints ")[2]

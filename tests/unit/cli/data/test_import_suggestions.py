"""An option that ``kvorum import`` suggests works when it is pasted into a shell."""

import json
import re
import shlex

import pytest


def import_with_suggestion(terminal, *words):
    """Run an import, and repeat it with the option that it suggests. Return that option."""
    terminal.run("import", *words)
    (suggestion,) = re.findall(r"add (--.*)", terminal.stderr)
    assert terminal.run("import", *words, *shlex.split(suggestion)) == 0, terminal.stderr
    assert "add --" not in terminal.stderr
    return shlex.split(suggestion)


def test_suggested_numbers_are_quoted_and_convert_in_every_row(terminal, tmp_path):
    file = tmp_path / "countries.csv"
    file.write_text(
        'name,Numeric code,Area (km²),it\'s $5,"a,b",-dial,late\n'
        "Brazil,76,8515767,1,1,55,\n"
        "Albania,008,28748.5,NA,2,355,7\n",
        encoding="utf-8",
    )
    import_with_suggestion(terminal, str(file), "--key", "name")
    assert terminal.run("get", "Albania") == 0
    converted = {"Area (km²)": 28748.5, "it's $5": None, "-dial": 355, "late": 7}
    assert json.loads(terminal.stdout).items() >= (converted | {"Numeric code": "008"}).items()


def test_suggested_numbers_convert_in_every_file(terminal, tmp_path):
    files = {"a.csv": "sku,price,size,weight\npen,1,2,3\n", "b.csv": "sku,price,size\nhat,9,XL\n"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    assert import_with_suggestion(terminal, str(tmp_path), "--key", "sku") == ["--numbers", "price"]


@pytest.mark.parametrize("column", ["Order no.", "it's", "-id"])
def test_suggested_key_column_is_quoted(terminal, tmp_path, column):
    file = tmp_path / "orders.csv"
    file.write_text(f"{column},day\n4711,2030-01-31\n")
    assert import_with_suggestion(terminal, str(file)) == ["--key", column]

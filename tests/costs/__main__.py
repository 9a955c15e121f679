"""Measure the everyday operations, and compare their costs with the stored ones."""

import argparse
import re
import sys

from tests.costs import stored_file
from tests.costs.measure import OPERATIONS, SECTIONS, measure


def say(text: str) -> None:
    sys.stdout.write(text + "\n")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.costs", description=__doc__)
    parser.add_argument("--write", action="store_true", help="store the costs instead of failing")
    parser.add_argument(
        "--rows", default="", help="a regular expression that selects operations, such as join|Scan"
    )
    arguments = parser.parse_args()
    try:
        pattern = re.compile(arguments.rows, re.IGNORECASE)
    except re.error as error:
        parser.error(f"--rows is not a regular expression: {error}")
    selected = [operation for name, operation in OPERATIONS.items() if pattern.search(name)]
    if not selected:
        parser.error(f"--rows matches none of the operations in {stored_file.PATH}")
    text = stored_file.PATH.read_text(encoding="utf-8")
    stored, measured = stored_file.parse(text), measure(selected)
    changed = 0
    for name, cost in measured.items():
        if differences := list(stored_file.differences(stored.get(name), cost)):
            say("\n    ".join([name, *differences]))
            changed += 1
    say(f"The costs of {changed} of {len(measured)} operations differ from the stored ones.")
    if arguments.write:
        text = stored_file.render(SECTIONS, stored | measured)
        stored_file.PATH.write_text(text, encoding="utf-8")
        return 0
    if changed or text != stored_file.render(SECTIONS, stored):
        say('The file is out of date. Run "make costs", and explain each increase in the commit.')
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""Measure the everyday operations, and compare their costs with the stored ones."""

import argparse
import re
import sys
from functools import partial

from tests.costs import machines, stored_file
from tests.costs.measure import OPERATIONS, SECTIONS, measure


def say(text: str) -> None:
    sys.stdout.write(text + "\n")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.costs", description=__doc__)
    parser.add_argument("--write", action="store_true", help="store the costs instead of failing")
    parser.add_argument(
        "--rows", default="", help="a regular expression that selects operations, such as join|Scan"
    )
    parser.add_argument(
        "--machines", action="store_true", help="measure three machines of eight nodes instead"
    )
    arguments = parser.parse_args()
    try:
        pattern = re.compile(arguments.rows, re.IGNORECASE)
    except re.error as error:
        parser.error(f"--rows is not a regular expression: {error}")
    if arguments.machines:
        path, names, render = machines.PATH, machines.NAMES, machines.render
        command = "python -m tests.costs --machines --write"
    else:
        path, names, render = stored_file.PATH, OPERATIONS, partial(stored_file.render, SECTIONS)
        command = "make costs"
    selected = list(filter(pattern.search, names))
    if not selected:
        parser.error(f"--rows matches none of the operations in {path}")
    text = path.read_text(encoding="utf-8")
    stored = stored_file.parse(text)
    if arguments.machines:
        measured = machines.measure_rows(selected)
    else:
        measured = measure([OPERATIONS[name] for name in selected])
    changed = 0
    for name, cost in measured.items():
        if differences := list(stored_file.differences(stored.get(name), cost)):
            say("\n    ".join([name, *differences]))
            changed += 1
    say(f"The costs of {changed} of {len(measured)} operations differ from the stored ones.")
    if arguments.write:
        path.write_text(render(stored | measured), encoding="utf-8")
        return 0
    if changed or text != render(stored):
        say(f'The file is out of date. Run "{command}", and explain each increase in the commit.')
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""Make the calls in all outages, judge their results, and compare them with the stored ones."""

import argparse
import re
import sys

from tests.outages import stored_file
from tests.outages.measure import measure


def say(text: str) -> None:
    sys.stdout.write(text + "\n")


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.outages", description=__doc__)
    parser.add_argument("--write", action="store_true", help="store the results that differ")
    parser.add_argument(
        "--rows",
        default="",
        help="a regular expression that selects cells by 'SITUATION: CALL', such as 'dead: lww'",
    )
    parser.add_argument("--verbose", action="store_true", help="also print unchanged cells")
    arguments = parser.parse_args(words)
    try:
        re.compile(arguments.rows)
    except re.error as error:
        parser.error(f"--rows is not a regular expression: {error}")
    stored = stored_file.parse(stored_file.PATH.read_text(encoding="utf-8"))
    measured = {}
    changed = wrong = 0
    for name, result, objection in measure(arguments.rows):
        before = stored.get(name, "?")
        symbol = measured[name] = stored_file.symbol_of(result, before)
        changed += symbol != before
        wrong += bool(objection)
        if symbol != before or objection or arguments.verbose:
            say(f"{name}: stored [{before}], measured [{symbol}]")
            say(f"    {result.outcome} after {result.seconds:.1f} s. {result.text}".rstrip())
        if objection:
            say(f"    This breaks the rule: the call {objection}.")
    if not measured:
        parser.error(f"--rows matches none of the cells in {stored_file.PATH}")
    say(f"Of {len(measured)} cells, {changed} have changed, and {wrong} break the rule.")
    if arguments.write:
        stored_file.PATH.write_text(stored_file.render(stored | measured), encoding="utf-8")
    elif changed:
        say('Run "make outages". Explain each worse cell in the commit and in the changelog.')
        return 1
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

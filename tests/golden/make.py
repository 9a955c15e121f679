"""Store new golden samples: ``python -m tests.golden.make --add``.

This command never changes a stored sample. If the current code encodes a sample differently, the
command names it and fails, because data in the old format may still be on a disk or come from a
node that has not been upgraded. Extend the format compatibly instead, and add a sample under a new
name.
"""

import argparse
import sys

from tests.golden.kept import load, load_index, path_of, save, save_index
from tests.golden.reading import read
from tests.golden.samples import samples


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.golden.make", description=__doc__)
    parser.add_argument("--add", action="store_true", help="store the new samples")
    add = parser.parse_args(arguments).add
    current = samples()
    new = [name for name in current if not path_of(name).exists()]
    changed = [name for name in current if name not in new and load(name) != current[name]]
    if changed:
        sys.stdout.write(
            f"these stored samples differ from the current encoding: {', '.join(changed)}\n"
            "nothing was written; add a sample under a new name for an extended format\n"
        )
        return 1
    if add:
        index = load_index()
        for name in new:
            save(name, current[name])
            index[name] = read(name, current[name])
        save_index(index)
    state = "added" if add else "not stored yet"
    sys.stdout.write(f"{len(current)} samples, {len(new)} {state}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())

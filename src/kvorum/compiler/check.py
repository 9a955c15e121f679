"""Tests newly compiled extension modules before they are installed.

``building.py`` runs this module as a separate process, in the directory that contains the compiled
copy of the package.
"""

import sys
from importlib import import_module

from kvorum.base.libraries import ACTIVE, SUFFIX
from kvorum.compiler.modules import compiled_modules
from kvorum.testing import Cluster


def check_modules() -> None:
    """Exit with an error if any module that should be compiled is loaded as pure Python."""
    if not ACTIVE.is_compiled:
        sys.exit(f"The newly compiled extension modules are not used, because {ACTIVE.problem}.")
    for file in compiled_modules():
        module = import_module(".".join(file.with_suffix("").parts))
        if not (module.__file__ or "").endswith(SUFFIX):
            sys.exit(
                f"{module.__name__} was imported from {module.__file__}, not from a compiled "
                "extension module."
            )


def check_cluster() -> None:
    """Exit with an error unless a simulated cluster returns a value after losing a node."""
    with Cluster() as cluster, cluster.client() as client:
        table = client.table("default")
        table["key"] = b"value"
        cluster.kill("b")
        if (value := table["key"]) != b"value":
            sys.exit(f"A simulated cluster returned {value!r} instead of the stored value.")


if __name__ == "__main__":
    check_modules()
    check_cluster()

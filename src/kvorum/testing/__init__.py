"""Clusters for testing applications.

``Cluster`` runs the real node and client code in one process on virtual time, and lets a test
inject failures. ``Processes`` runs real node processes. With pytest, use the fixtures
``kvorum_cluster`` and ``kvorum_processes``. Without pytest:

    with kvorum.testing.Cluster(nodes=4) as cluster:
        cluster.partition("ab", "cd")
        ...
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from kvorum.testing.cluster import Cluster
    from kvorum.testing.processes import Processes

# These names are imported on first use, because pytest loads this package in every project that has
# kvorum installed.
_LAZY_IMPORTS: Final = {
    "Cluster": "kvorum.testing.cluster",
    "Processes": "kvorum.testing.processes",
}


def __getattr__(name: str) -> Any:
    if name not in _LAZY_IMPORTS:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_LAZY_IMPORTS[name]), name)


__all__ = ["Cluster", "Processes"]

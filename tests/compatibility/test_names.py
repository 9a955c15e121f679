"""Checks that the public submodules of ``kvorum`` keep their import paths and names."""

from importlib import import_module

import pytest

# Names that the manual has documented, or that third-party storage engines depend on.
NAMES = {
    "kvorum.django_cache": ("KvorumCache",),
    "kvorum.sessions.django": ("SessionStore",),
    "kvorum.sessions.flask": ("Sessions",),
    "kvorum.storage.engine": (
        "Capabilities",
        "Engine",
        "EngineFailed",
        "EngineFull",
        "EngineStats",
    ),
    "kvorum.testing": ("Cluster",),
    "kvorum.testing.plugin": ("kvorum_cluster", "kvorum_processes"),
}


@pytest.mark.parametrize("module", NAMES)
def test_public_module_keeps_its_import_path_and_names(module: str) -> None:
    imported = import_module(module)
    assert not [name for name in NAMES[module] if not hasattr(imported, name)]

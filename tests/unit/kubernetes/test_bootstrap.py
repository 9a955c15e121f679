"""The chart's Job defines a new cluster only if no volume exists."""

import pytest

from kvorum.errors import SettingsInvalid
from kvorum.kubernetes.bootstrap import bootstrap
from tests.support.fakes.kubernetes_api import FakeApi


def files_after_job(api: FakeApi, *claims: str) -> dict[str, str]:
    api.objects["persistentvolumeclaims"] = {"items": [{"metadata": {"name": c}} for c in claims]}
    bootstrap(api, "db", 3, 16, ["app"])
    return api.get("secrets/db-cluster")["data"] | api.get("secrets/db-user-app")["data"]


def test_keys_never_change_and_the_topology_changes_only_without_volumes() -> None:
    api = FakeApi()
    first = files_after_job(api, "data-db-other-0")
    assert files_after_job(api, "data-db-4") == first
    second = files_after_job(api)
    assert [name for name in first if first[name] != second[name]] == ["topology.json"]


def test_volumes_without_their_secret_are_refused() -> None:
    api = FakeApi()
    with pytest.raises(SettingsInvalid, match="data-db-0"):
        files_after_job(api, "data-db-0")
    assert api.find("secrets/db-cluster") is None

"""The chart's Job defines a new cluster only if no volume has been used."""

import pytest

from kvorum.errors import SettingsInvalid
from kvorum.kubernetes.bootstrap import bootstrap
from kvorum.kubernetes.founding import STARTED_CLUSTER
from tests.support.fakes.kubernetes_api import FakeApi


def files_after_job(api: FakeApi, *claims: str) -> dict[str, str]:
    api.objects = {path: item for path, item in api.objects.items() if "claims/" not in path}
    for claim in claims:
        api.add(f"persistentvolumeclaims/{claim}")
    bootstrap(api, "db", 3, 16, ["app"])
    assert api.find("secrets/db-user-app") is not None
    return api.get("secrets/db-cluster")["data"]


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


CLAIM = "persistentvolumeclaims/data-db-0"


def applied_with_kubectl() -> FakeApi:
    api = FakeApi()
    for path in ("statefulsets/db", "leases/db", "pods/db-0", CLAIM):
        api.add(path, {"replicas": 1}, creationTimestamp="2026-01-02T00:00:00Z")
    api.update("pods/db-0", "1", {"status": {"phase": "Pending"}})
    return api


def test_claims_of_a_new_stateful_set_get_exactly_one_cluster() -> None:
    api = applied_with_kubectl()
    bootstrap(api, "db", 3, 16, [])
    files = api.get("secrets/db-cluster")["data"]
    assert files["topology.json"]
    bootstrap(api, "db", 3, 16, [])
    del api.objects[CLAIM]
    bootstrap(api, "db", 3, 16, [])
    assert api.get("secrets/db-cluster")["data"] == files


@pytest.mark.parametrize(
    ("path", "sign"),
    [
        (CLAIM, {"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"}}),
        (CLAIM, {"metadata": {"annotations": {STARTED_CLUSTER: "01"}}}),
        ("leases/db", {"metadata": {"annotations": {STARTED_CLUSTER: "01"}}}),
        ("pods/db-0", {"status": {"phase": "Running"}}),
    ],
)
def test_any_sign_of_use_prevents_a_new_cluster(path: str, sign: dict) -> None:
    api = applied_with_kubectl()
    api.request("PATCH", path, {"metadata": {}} | sign)
    with pytest.raises(SettingsInvalid, match="data-db-0"):
        bootstrap(api, "db", 3, 16, [])

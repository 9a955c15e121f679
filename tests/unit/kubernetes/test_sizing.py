"""The size of the StatefulSet changes only when it is new, or when the chart's value changes."""

import pytest

from kvorum.kubernetes.sizing import APPLIED, RENDERED, apply_replicas, set_initial_size
from kvorum.kubernetes.stateful_set import INITIAL, StatefulSet
from tests.support.fakes.kubernetes_api import FakeApi

PATH = "statefulsets/db"


@pytest.mark.parametrize(("replicas", "generation", "expected"), [(1, 1, 3), (1, 2, 1), (6, 1, 6)])
def test_initial_size_replaces_only_the_default(replicas, generation, expected) -> None:
    api = FakeApi()
    api.add(PATH, {"replicas": replicas}, generation=generation, annotations={INITIAL: "3"})
    assert set_initial_size(api, "db") == api.get(PATH)["spec"]["replicas"] == expected


@pytest.mark.parametrize(
    ("rendered", "applied", "by_helm", "is_autoscaled", "expected"),
    [
        pytest.param("4", "4", True, False, 6, id="unchanged"),
        pytest.param("3", "3", True, False, 4, id="changed"),
        pytest.param("3", "3", True, True, 6, id="autoscaled"),
        pytest.param("4", "3", True, False, 6, id="rolled back"),
        pytest.param("4", "3", False, False, 4, id="changed by kubectl"),
    ],
)
def test_job_applies_only_a_changed_value(
    rendered, applied, by_helm, is_autoscaled, expected
) -> None:
    api = FakeApi()
    api.add(PATH, {"replicas": 6}, annotations={RENDERED: rendered, APPLIED: applied})
    apply_replicas(api, "db", 4, is_autoscaled=is_autoscaled, by_helm=by_helm)
    assert api.get(PATH)["spec"]["replicas"] == expected


def test_job_keeps_a_concurrent_change_of_the_size(monkeypatch: pytest.MonkeyPatch) -> None:
    api = FakeApi()
    api.add(PATH, {"replicas": 6}, annotations={RENDERED: "3"})
    versions = [api.get(PATH), api.update(PATH, "1", {"spec": {"replicas": 9}})]
    monkeypatch.setattr(api, "find", lambda _: versions.pop(0))
    apply_replicas(api, "db", 3, is_autoscaled=False, by_helm=True)
    assert api.get(PATH)["spec"]["replicas"] == 9


@pytest.mark.parametrize(
    ("owner", "expected"),
    [
        ({"manager": "helm"}, 3),
        ({"manager": "kubectl", "subresource": "scale"}, None),
        ({"manager": "kvorum"}, None),
    ],
)
def test_one_replica_is_the_default_unless_somebody_has_scaled_to_it(owner, expected) -> None:
    api = FakeApi()
    fields = [owner | {"fieldsV1": {"f:spec": {"f:replicas": {}}}}]
    api.add(PATH, {"replicas": 1}, annotations={INITIAL: "3"}, managedFields=fields)
    assert StatefulSet.of_pod(api, "db-0").initial_replicas == expected


@pytest.mark.parametrize("generation", [1, 5], ids=["created again", "replaced"])
def test_value_of_the_chart_does_not_size_an_existing_cluster(generation) -> None:
    api = FakeApi()
    api.add("persistentvolumeclaims/data-db-0", creationTimestamp="2030-01-01")
    annotations = {INITIAL: "3", RENDERED: "3"}
    metadata = {"generation": generation, "creationTimestamp": "2030-01-02"}
    api.add(PATH, {"replicas": 1}, annotations=annotations, **metadata)
    apply_replicas(api, "db", 3, is_autoscaled=False, by_helm=False)
    set_initial_size(api, "db", is_member=True)
    assert StatefulSet.of_pod(api, "db-0").initial_replicas == 3
    assert api.get(PATH)["metadata"]["annotations"][APPLIED] == "3"

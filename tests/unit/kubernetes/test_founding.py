"""A cluster that has run is never founded again, whichever of its records survives."""

import pytest

from kvorum.kubernetes.api import ApiError, annotations_of
from kvorum.kubernetes.founding import ENGINE, has_started, mark_started
from tests.support.fakes.kubernetes_api import FakeApi

CLAIMS = [f"persistentvolumeclaims/data-db-{ordinal}" for ordinal in range(3)]


@pytest.mark.parametrize("survivor", ["leases/db", *CLAIMS])
def test_one_record_is_enough(survivor: str) -> None:
    api = FakeApi()
    for claim in CLAIMS:
        api.add(claim)
    assert not has_started(api, "db-0", b"id")
    mark_started(api, "db-4", b"id", "lmdb")
    api.objects = {survivor: api.objects[survivor]}
    assert has_started(api, "db-0", b"id")
    assert not has_started(api, "db-0", b"other")


@pytest.mark.parametrize(
    ("path", "status"), [("leases/db", 403), (CLAIMS[0], 403), (CLAIMS[1], 503)]
)
def test_unreadable_record_does_not_count_as_missing(path: str, status: int) -> None:
    api = FakeApi()
    api.objects[path] = status
    with pytest.raises(ApiError):
        has_started(api, "db-0", b"id")


def test_pod_records_only_the_engine_of_its_own_volume() -> None:
    api = FakeApi()
    api.add(CLAIMS[0])
    mark_started(api, "db-0", b"id", "lmdb")
    mark_started(api, "db-1", b"id", "sqlite")
    assert annotations_of(api.get(CLAIMS[0]))[ENGINE] == "lmdb"

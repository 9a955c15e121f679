"""The chart's Job refuses harmful values, even if the StatefulSet already has them."""

import pytest

from kvorum.errors import SettingsInvalid
from kvorum.kubernetes.founding import ENGINE
from kvorum.kubernetes.sizing import RENDERED
from kvorum.kubernetes.stateful_set import INITIAL
from kvorum.kubernetes.upgrade_guards import RENDERS_SIZE, check_upgrade
from tests.support.fakes.kubernetes_api import FakeApi

PLAIN = {"containers": [{"name": "node", "command": ["--allow-insecure-network"]}]}
SECURE = {"containers": [{"name": "node", "command": ["--secure=file"]}]}


def test_first_pod_decides_which_tls_modes_are_allowed() -> None:
    api = FakeApi()
    api.add("statefulsets/db", {"template": {"spec": SECURE}})
    with pytest.raises(SettingsInvalid, match="optional"):
        check_upgrade(api, "db", "lmdb", "disabled")
    api.add("pods/db-1", SECURE)
    api.add("pods/db-0", PLAIN)
    with pytest.raises(SettingsInvalid, match="optional"):
        check_upgrade(api, "db", "lmdb", "required")
    for mode in ("disabled", "optional"):
        check_upgrade(api, "db", "lmdb", mode)


def test_volumes_decide_the_engine() -> None:
    api = FakeApi()
    api.add("statefulsets/db", {"template": {"spec": SECURE}}, annotations={ENGINE: "lmdb"})
    check_upgrade(api, "db", "sqlite", "required")
    api.add("persistentvolumeclaims/data-db-0")
    with pytest.raises(SettingsInvalid, match="lmdb"):
        check_upgrade(api, "db", "sqlite", "required")
    api.add("persistentvolumeclaims/data-db-1", annotations={ENGINE: "sqlite"})
    check_upgrade(api, "db", "sqlite", "required")


def test_empty_engine_fits_volumes_of_which_only_some_are_converted() -> None:
    api = FakeApi()
    api.add("statefulsets/db", {"template": {"spec": SECURE}}, annotations={ENGINE: "lmdb"})
    for ordinal, engine in enumerate(("lmdb", "rocksdb")):
        api.add(f"persistentvolumeclaims/data-db-{ordinal}", annotations={ENGINE: engine})
        check_upgrade(api, "db", "", "required")
    with pytest.raises(SettingsInvalid, match="engine=rocksdb"):
        check_upgrade(api, "db", "lmdb", "required")


def test_orphaned_pods_get_no_stateful_set_of_size_one() -> None:
    api = FakeApi()
    api.add("pods/db-0")
    api.add("pods/db-1", deletionTimestamp="now")
    check_upgrade(api, "db", "lmdb", "required")
    api.add("pods/db-1")
    with pytest.raises(SettingsInvalid, match="StatefulSet"):
        check_upgrade(api, "db", "lmdb", "required")


@pytest.mark.parametrize("marks", [{}, {INITIAL: "3", RENDERS_SIZE: "true"}])
def test_stateful_set_whose_manifest_has_the_size_is_refused(marks: dict[str, str]) -> None:
    api, spec = FakeApi(), {"template": {"spec": SECURE}}
    api.add("statefulsets/db", spec, annotations={RENDERED: "3"} | marks)
    with pytest.raises(SettingsInvalid, match="all pods stopped"):
        check_upgrade(api, "db", "lmdb", "required")
    api.add("statefulsets/db", spec, annotations={RENDERED: "3", INITIAL: "3"})
    check_upgrade(api, "db", "lmdb", "required")

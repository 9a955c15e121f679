"""The chart's Job refuses harmful values, even if the StatefulSet already has them."""

import pytest

from kvorum.errors import SettingsInvalid
from kvorum.kubernetes.founding import ENGINE
from kvorum.kubernetes.upgrade_guards import check_upgrade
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


def test_orphaned_pods_get_no_stateful_set_of_size_one() -> None:
    api = FakeApi()
    api.add("pods/db-0")
    api.add("pods/db-1", deletionTimestamp="now")
    check_upgrade(api, "db", "lmdb", "required")
    api.add("pods/db-1")
    with pytest.raises(SettingsInvalid, match="StatefulSet"):
        check_upgrade(api, "db", "lmdb", "required")

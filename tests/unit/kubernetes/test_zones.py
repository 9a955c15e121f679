"""A node's zone is that of its machine, and does not change because of a failure."""

import pytest

from kvorum.kubernetes.api import ApiError
from kvorum.kubernetes.zones import ZONE_LABEL, should_replace, zone_of
from tests.support.fakes.kubernetes_api import FakeApi


def test_machine_is_the_zone_only_if_its_label_may_not_be_read() -> None:
    api = FakeApi()
    api.add("pods/db-0", {"nodeName": "m"})
    api.objects["/api/v1/nodes/m"] = 403
    assert zone_of(api, "db-0") == "machine:m"
    api.objects["/api/v1/nodes/m"] = 503
    with pytest.raises(ApiError):
        zone_of(api, "db-0")
    api.add("pods/db-0", {"nodeName": "m"}, labels={ZONE_LABEL: "north"})
    assert zone_of(api, "db-0") == "north"


def test_machine_does_not_replace_a_zone_that_an_operator_has_set() -> None:
    assert not should_replace("north", "machine:m")
    assert should_replace("machine:k", "machine:m")
    assert should_replace("north", "south")

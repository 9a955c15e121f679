"""The checks, prompts and messages of the commands that declare a region lost."""

from collections.abc import Iterable
from typing import Any

import msgspec
import pytest

from kvorum.cli.cluster.region_loss import declare_lost
from kvorum.errors import BadRequest, KvorumError, SettingsInvalid
from kvorum.status.regions import STARTUP_GRACE_US
from kvorum.wire.messages import StatusAnswer
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology

# The nodes a, c and e are in eu; b, d and f are in us.
TWO_REGIONS = some_topology(6, partitions=8, regions=("eu", "us"))


class FakeClient:
    """A client to which only some nodes respond, and which records the regions declared lost."""

    def __init__(self, answering: str, whole: bytes = b"\xff") -> None:
        self.given_up: list[str] = []
        self._answering = answering
        self._answer = msgspec.structs.replace(
            OneNode().node.status(0), uptime=STARTUP_GRACE_US, whole=whole
        )

    def statuses(self) -> dict[str, StatusAnswer | KvorumError]:
        return {
            member.name: self._answer if member.name in self._answering else KvorumError("silent")
            for member in TWO_REGIONS.members
        }

    def recover_topology(self, *, regions: Iterable[str]) -> int:
        self.given_up += regions
        return 9


def test_failover_to_a_partly_replicated_region_needs_the_incomplete_flag() -> None:
    client: Any = FakeClient("bdf", whole=b"\x1f")
    text = "3 of 8 partitions .* in us.* only in eu .* --incomplete"
    with pytest.raises(BadRequest, match=text):
        declare_lost(client, TWO_REGIONS, client.statuses(), ["eu"], True, False)
    assert client.given_up == []
    declare_lost(client, TWO_REGIONS, client.statuses(), ["eu"], True, True)
    assert client.given_up == ["eu"]


def test_region_is_not_declared_lost_without_confirmation() -> None:
    client: Any = FakeClient("ace")
    with pytest.raises(SettingsInvalid, match="nothing was changed: there is no terminal"):
        declare_lost(client, TWO_REGIONS, client.statuses(), ["us"], False, False)
    assert client.given_up == []

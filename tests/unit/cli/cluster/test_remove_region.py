"""The checks, prompts and messages of the commands that declare a region lost."""

from collections.abc import Iterable
from typing import Any

import msgspec
import pytest

from kvorum.cli.cluster.members import remove, topology
from kvorum.cli.cluster.remove_region import declare_lost_and_report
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

    def learn_topology(self) -> Any:
        return TWO_REGIONS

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
        declare_lost_and_report(client, ["eu"], True, False)
    assert client.given_up == []
    declare_lost_and_report(client, ["eu"], True, True)
    assert client.given_up == ["eu"]


def test_result_says_whether_primary_region_changed(capsys: pytest.CaptureFixture[str]) -> None:
    client: Any = FakeClient("bdf")
    declare_lost_and_report(client, ["eu"], True, False)
    assert capsys.readouterr().out == "ok: us is now the primary region\n"
    client = FakeClient("ace")
    declare_lost_and_report(client, ["us"], True, False)
    assert capsys.readouterr().out == "ok: the cluster continues without us\n"


def test_region_is_not_declared_lost_without_confirmation() -> None:
    client: Any = FakeClient("ace")
    with pytest.raises(SettingsInvalid, match="nothing was changed: there is no terminal"):
        declare_lost_and_report(client, ["us"], False, False)
    assert client.given_up == []


def test_remove_command_requires_the_lost_flag_and_exactly_one_target() -> None:
    with pytest.raises(SettingsInvalid, match="kvorum leave --region us"):
        remove(region="us")
    with pytest.raises(SettingsInvalid, match="specify either a node name or"):
        remove(lost=True)
    with pytest.raises(SettingsInvalid, match="specify either a node name or"):
        remove("a", region="us", lost=True)


def test_recover_command_rejects_a_mix_of_nodes_and_regions(nobody: str) -> None:
    with pytest.raises(SettingsInvalid, match="cannot be combined"):
        topology("recover", without="a", without_region="us", nodes=nobody)

"""Table options without a field of their own: newly declared ones, and those of later releases."""

import json
from contextlib import closing
from typing import Annotated

import msgspec
import pytest
from msgspec.structs import replace

from kvorum.backup.creation.catalog import Catalog
from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.restore import Restore
from kvorum.errors import BadRequest
from kvorum.model import table_options
from kvorum.model.table_options import EXTRA_OPTIONS, OPTION_TYPES, OPTIONS, Option
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import (
    ExtraOption,
    TableSettings,
    encode_settings,
    option_of,
    settings_error,
    with_extra_options,
)
from kvorum.testing import Cluster
from kvorum.wire.messages.backup import NodeCatalog
from kvorum.wire.messages.gossip import GossipPayload
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.fakes.recording import OneNode
from tests.support.table_options import restore_options, table_at

UNKNOWN = {"audited": True, "tier": "cold"}
CARTS = TableSettings("carts", b"table id", 2, 2)
COLD_CARTS = with_extra_options(CARTS, UNKNOWN, (1, 1))


@pytest.fixture
def weight(monkeypatch):
    """Declare the option ``weight``."""
    option = Option("A weight.", default=1, min=1, max=9, unsupported={"set": "sets have none"})
    monkeypatch.setitem(OPTIONS, "weight", option)
    monkeypatch.setitem(OPTION_TYPES, "weight", Annotated[int, msgspec.Meta(ge=1, le=9)])
    for fields in (table_options.TableChanges, table_options.TableOptions):
        monkeypatch.setitem(fields.__annotations__, "weight", int)
    EXTRA_OPTIONS.append("weight")
    yield
    EXTRA_OPTIONS.remove("weight")


def test_declared_defaults_are_valid_and_match_the_stored_defaults():
    assert settings_error(CARTS, n=3) is None
    for name, option in OPTIONS.items():
        assert option.default in (None, option_of(CARTS, name)), name


def test_table_without_extra_options_is_stored_in_format_1():
    fields = ["carts", b"table id", 2, 2, 0, 2, True, 0, 100, 33 << 20, [0, 0], False]
    assert encode_settings(CARTS) == msgspec.msgpack.encode(fields)


def test_reset_wins_over_the_old_value_and_restores_the_hash_of_format_1():
    reset = with_extra_options(COLD_CARTS, dict.fromkeys(UNKNOWN), (2, 1))
    stripped = replace(reset, extra=())
    assert TableRegistry([reset, COLD_CARTS]).version == TableRegistry([stripped]).version
    assert TableRegistry([stripped, COLD_CARTS]).version != TableRegistry([stripped]).version


@pytest.mark.parametrize(
    "extra", [COLD_CARTS.extra[::-1], COLD_CARTS.extra * 2, (ExtraOption("tier", 1, (-1, 1)),)]
)
def test_malformed_extra_options_are_invalid(extra):
    assert isinstance(settings_error(replace(CARTS, extra=extra), n=3), BadRequest)


def test_backup_keeps_options_that_the_node_with_the_newest_settings_has_discarded():
    catalog = Catalog()
    catalog.add(1, NodeCatalog([COLD_CARTS], [], []))
    catalog.add(2, NodeCatalog([replace(CARTS, r=1, version=(2, 2))], [], []))
    assert catalog.saved_tables[0].items() >= (UNKNOWN | {"r": 1}).items()


def test_table_that_is_too_large_for_gossip_does_not_block_other_updates():
    node = OneNode().node
    small = replace(CARTS, name="small", id=b"small id")
    node.tables.learn([CARTS, with_extra_options(CARTS, {"tier": "x" * 1500}, (1, 1)), small])
    news = GossipPayload(node.handshakes.own_status(), 0, 0)
    node.broadcasts.piggyback(news, 2)
    assert news.tables == [small]


def test_unknown_options_survive_concurrent_changes_gossip_and_restarts():
    with Cluster() as cluster:
        cluster.client().create_table("carts")
        cluster.partition("a")
        restore_options(cluster.client("a"), "carts", UNKNOWN)
        cluster.client("a").set_table("carts", w=1)
        cluster.client("b").set_table("carts", r=1)
        cluster.heal()
        cluster.sleep(10)
        cluster.kill("abc")
        for member, node in enumerate("abc", 1):
            cluster.start(node)
            table = table_at(cluster.client(node), member, "carts")
            assert (table.r, table.extra_options) == (1, UNKNOWN)
            cluster.kill(node)


def test_restore_gives_each_table_exactly_its_saved_options(weight, tmp_path):
    expected = {"default": {"weight": 3}, "carts": UNKNOWN, "plain": {}}
    with Cluster() as cluster:
        client = cluster.client()
        for name, options in expected.items():
            client.create_table(name)
            restore_options(client, name, options)
        path, _ = make_backup(client, tmp_path, "test")
    with Cluster() as cluster, closing(Backup(path)) as backup:
        assert backup.manifest.tables[-1].keys() == {"name", "id", *table_options.BASIC_OPTIONS}
        Restore(cluster.client(), backup).run()
        assert {table.name: table.extra_options for table in cluster.client().tables()} == expected


def test_unknown_options_are_shown_but_not_inherited_or_copied(monkeypatch):
    with Cluster() as cluster:
        client = cluster.client()
        connect_commands_to(cluster, monkeypatch)
        restore_options(client, "default", UNKNOWN)
        assert "tier\tcold" in kvorum("table", "show", "default").out
        shown = json.loads(kvorum("table", "show", "default", "--json").out)
        assert shown["extra_options"] == UNKNOWN
        assert not client.create_table("copy", **client.tables()[0].options).extra_options


@pytest.mark.parametrize(
    ("table", "options", "cause"),
    [
        ("default", {"r": 1}, "'r'"),
        ("default", {"id": "x"}, "'id'"),
        ("default", {"a b": 1}, "'a b'"),
        ("default", {"weight": 10}, "weight=10"),
        ("default", {"tier": "x" * 3000}, "2048"),
        ("dynamodb", UNKNOWN, "DynamoDB"),
    ],
)
def test_invalid_options_are_not_restored(weight, table, options, cause):
    with Cluster() as cluster:
        cluster.client().create_table("dynamodb", resolution="atomic")
        with pytest.raises(BadRequest, match=cause):
            restore_options(cluster.client(), table, options)


def test_declared_option_is_inherited_only_by_tables_that_support_it(weight):
    with Cluster() as cluster:
        client = cluster.client()
        assert client.set_table("default", weight=3).options["weight"] == 3
        assert client.create_table("carts").weight == 3
        assert client.create_table("tags", resolution="set").weight == 1
        assert client.create_table("dynamodb", resolution="atomic").weight == 1
        with pytest.raises(BadRequest, match="weight=2"):
            client.set_table("tags", weight=2)
        assert not client.set_table("carts", weight=1).extra_options


def test_option_is_refused_until_the_other_members_announce_it(weight, monkeypatch):
    monkeypatch.setattr("kvorum.protocol.members.handshake.EXTRA_OPTIONS", announced := [])
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("carts", weight=1)
        with pytest.raises(BadRequest, match="Upgrade"):
            client.set_table("carts", weight=2)
        with pytest.raises(BadRequest, match="Upgrade"):
            client.create_table("heavy", weight=2)
        announced.append("weight")
        cluster.kill("abc")
        cluster.start("abc")
        assert cluster.client().set_table("carts", weight=2).weight == 2

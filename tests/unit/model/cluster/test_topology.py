"""The topology document: encoding, validation, and the error messages for invalid documents."""

import json
from collections.abc import Callable

import msgspec
import pytest

from kvorum.cli.framework.member_argument import member_from_text
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.topology import (
    Member,
    PartitionEntry,
    Topology,
    TopologyInvalid,
    check_topology,
    decode_topology,
    encode_topology,
    founding_view,
    make_topology,
    topology_hash,
)
from kvorum.model.quorum import Durability
from tests.support.members import ENTROPY, some_members, some_topology

Edit = Callable[[dict], object]


def edited(edit: Edit) -> bytes:
    """Return a valid format 1 document after applying a manual edit to it."""
    document = json.loads(encode_topology(founding_view(some_topology())))
    edit(document)
    return json.dumps(document).encode()


def test_topology_encoding_round_trips() -> None:
    topology = some_topology(5, zones=("east", "west"))
    assert decode_topology(encode_topology(topology)) == topology


def test_decoding_equal_documents_returns_the_same_object() -> None:
    document = encode_topology(some_topology())
    assert decode_topology(document) is decode_topology(bytes(bytearray(document)))


def test_pending_partition_moves_survive_topology_encoding() -> None:
    document = edited(
        lambda d: d.update(
            epoch=4, partitions=[{"owners": [1, 2], "next_owners": [3, 2], "epoch": 4}]
        )
    )
    topology = decode_topology(document)
    assert topology.partitions == (PartitionEntry((1, 2), (3, 2), 4),)
    assert decode_topology(encode_topology(topology)) == topology


def topology_with_moves() -> Topology:
    """Return a topology with partitions that are transferring, in cutover, draining and stable."""
    topology = some_topology(5)
    moving = PartitionEntry((1, 2, 3), (1, 2, 4), 3, fallbacks=(5,))
    cutover = PartitionEntry((1, 2, 4), (), 3, last_owners=(1, 2, 3), fallbacks=())
    left = PartitionEntry((1, 2, 3), (), 2, fallbacks=(5,), keepers=(4,))
    stable = PartitionEntry((3, 2, 1), fallbacks=(4, 5))
    return msgspec.structs.replace(
        topology,
        format=2,
        epoch=3,
        previous=bytes(16),
        voters=(1, 2, 3),
        next_member=9,
        partitions=(moving, cutover, left, stable, *(stable for _ in range(4))),
    )


def test_topology_in_format_2_round_trips_and_has_a_content_hash() -> None:
    topology = topology_with_moves()
    assert decode_topology(encode_topology(topology)) == topology
    other = msgspec.structs.replace(topology, next_member=10)
    assert topology_hash(topology) == topology_hash(topology_with_moves()) != topology_hash(other)


def test_topology_converted_to_format_1_keeps_its_members_and_owners() -> None:
    assert founding_view(founding_view(some_topology())) == founding_view(some_topology())
    view = decode_topology(encode_topology(founding_view(topology_with_moves())))
    assert (view.format, view.epoch, view.previous) == (1, 3, b"")
    assert [entry.owners for entry in view.partitions[:3]] == [(1, 2, 3), (1, 2, 4), (1, 2, 3)]
    assert view.members == some_members(5)
    young = make_topology(some_members(1), 3, 4, ENTROPY)
    assert (young.n, young.default_r, young.format) == (3, 2, 2)
    view = decode_topology(encode_topology(founding_view(young)))
    assert (view.n, view.default_r, view.default_w) == (1, 1, 1)


@pytest.mark.parametrize(
    ("entry", "cause"),
    [
        ({"last_owners": [2]}, "next and last owners at once"),
        ({"fallbacks": None}, "lists no fallbacks"),
        ({"fallbacks": [5, 5]}, "names a fallback twice"),
        ({"fallbacks": [4]}, "member 4 is in two lists"),
        ({"keepers": [5]}, "member 5 is in two lists"),
        ({"keepers": [9]}, "unknown keeper 9"),
        ({"passed": 5}, "owner 5 .*last_owners.*keepers"),
    ],
)
def test_partition_entry_with_contradictory_member_lists_is_rejected(
    entry: dict, cause: str
) -> None:
    document = json.loads(encode_topology(topology_with_moves()))
    document["partitions"][0].update(entry)
    with pytest.raises(TopologyInvalid, match=cause):
        decode_topology(json.dumps(document).encode())


def test_topology_file_has_one_line_per_member_and_partition() -> None:
    lines = encode_topology(some_topology()).decode().splitlines()
    assert '    {"id":1,"name":"a","host":"127.0.0.1","port":7401},' in lines
    assert sum('"owners"' in line for line in lines) == 8


def test_topology_file_matches_the_golden_sample() -> None:
    topology = founding_view(some_topology(2, n=1, partitions=2))
    assert encode_topology(topology).decode() == GOLDEN


GOLDEN = """{
  "format": 1,
  "cluster_id": "0001020304050607",
  "hash_key": "08090a0b0c0d0e0f1011121314151617",
  "epoch": 1,
  "planner": 1,
  "n": 1,
  "default_r": 1,
  "default_w": 1,
  "default_durability": "one",
  "members": [
    {"id":1,"name":"a","host":"127.0.0.1","port":7401},
    {"id":2,"name":"b","host":"127.0.0.1","port":7402}
  ],
  "partitions": [
    {"owners":[2]},
    {"owners":[1]}
  ]
}
"""


@pytest.mark.parametrize(
    ("edit", "cause"),
    [
        (lambda d: d.update(format=4), "format 4 is newer than format 3"),
        (lambda d: d.update(format=0), "format 0 does not exist"),
        (lambda d: d.pop("format"), "missing required field `format`"),
        (lambda d: d.pop("epoch"), "missing required field `epoch`"),
        (lambda d: d.update(color="red"), "unknown field `color`"),
        (lambda d: d.update(epoch=0), "epoch 0"),
        (lambda d: d.update(cluster_id="xyz"), "cluster_id: must be 16"),
        (lambda d: d.update(hash_key="00"), "hash_key: must be 32"),
        (lambda d: d.update(planner=-1), "planner -1"),
        (lambda d: d.update(n=0), "n=0"),
        (lambda d: d.update(n=4), "n=4 .* 4 members.* only 3"),
        (lambda d: d.update(default_r=0), "default_r=0"),
        (lambda d: d.update(default_w=4), "default_w=4"),
        (lambda d: d.update(default_durability="max"), "'max': must be none, one"),
        (lambda d: d["members"][1].update(id=1), "members a and b share id 1"),
        (lambda d: d["members"][1].update(name="a"), "two members are named a"),
        (lambda d: d["members"][1].update(port=7401), "share the address 127.0.0.1:7401"),
        (lambda d: d["members"][1].update(id=70_000), "member id 70000"),
        (lambda d: d["members"][1].update(name="B!"), "member name 'B!'"),
        (lambda d: d["members"][1].update(host=""), "'' is not a host name"),
        (lambda d: d["members"][1].update(port=0), "port 0"),
        (lambda d: d["members"][1].update(zone="a b"), "zone 'a b'"),
        (lambda d: d["members"][1].update(weight=1001), "weight 1001"),
        (lambda d: d["partitions"].pop(), "7 partitions.*power of two"),
        (lambda d: d["partitions"].clear(), "0 partitions"),
        (lambda d: d["partitions"][3].update(owners=[]), "partition 3: has no owner"),
        (lambda d: d["partitions"][3].update(owners=[1, 9]), "partition 3: unknown owner 9"),
        (lambda d: d["partitions"][3].update(owners=[1, 1]), r"owner twice: \[1, 1\]"),
        (lambda d: d.update(n=2, default_r=1), "partition 0: 3 owners, but n=2"),
        (lambda d: d["partitions"][3].update(next_owners=[4]), "unknown owner 4"),
        (lambda d: d["partitions"][3].update(epoch=2), "epoch 2 does not lie between"),
        (lambda d: d["partitions"][3].update(epoch="x"), "Expected `int`"),
    ],
)
def test_invalid_topology_is_rejected_with_the_cause(edit: Edit, cause: str) -> None:
    with pytest.raises(TopologyInvalid, match=cause):
        decode_topology(edited(edit))


@pytest.mark.parametrize(
    ("document", "cause"),
    [
        (b"", "not JSON"),
        (b"{", "not JSON"),
        (b"\xff\xfe", "not JSON"),
        (b'{"format": 1, "cluster_id": "\xff"}', "not JSON"),
        (b'{"x": ' + b"[" * 100_000, "not JSON"),
        (b"[]", "not a topology"),
    ],
)
def test_file_that_is_not_a_json_object_is_rejected(document: bytes, cause: str) -> None:
    with pytest.raises(SettingsInvalid, match=cause):
        decode_topology(document)


@pytest.mark.parametrize(
    ("count", "n", "partitions", "cause"),
    [
        (0, 1, 8, "there are no members"),
        (3, 0, 8, "n=0"),
        (3, 3, 10, "10 partitions.*power of two.* 65536"),
        (3, 3, 131_072, "131072 partitions"),
    ],
)
def test_topology_builder_rejects_invalid_parameters(
    count: int, n: int, partitions: int, cause: str
) -> None:
    with pytest.raises(TopologyInvalid, match=cause):
        make_topology(some_members(count), n, partitions, ENTROPY)


def test_default_quorums_are_capped_at_the_replication_factor() -> None:
    topology = make_topology(some_members(1), 1, 4, ENTROPY, default_durability=Durability.QUORUM)
    check_topology(topology)
    assert (topology.default_r, topology.default_w) == (1, 1)
    assert topology.default_durability is Durability.QUORUM


def test_member_is_parsed_from_command_line_text() -> None:
    assert member_from_text("a=127.0.0.1:7401", 1) == Member(1, "a", "127.0.0.1", 7401)
    assert member_from_text("b-2=db.example:80,zone=eu/r1,weight=10", 7) == Member(
        7, "b-2", "db.example", 80, "eu/r1", 10
    )


def test_ipv6_address_is_written_in_brackets() -> None:
    member = member_from_text("a=[::1]:7401", 1)
    assert (member.host, member.port, member.address) == ("::1", 7401, "[::1]:7401")
    assert member_from_text("a=localhost:1", 1).address == "localhost:1"


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "must be NAME=HOST:PORT"),
        ("a", "must be NAME=HOST:PORT"),
        ("a=localhost", "'localhost' must be HOST:PORT"),
        ("a=:7401", "'' is not a host name"),
        ("a=::1:7401", "put the IPv6 address"),
        ("a=[::1]7401", "must be [IPv6 ADDRESS]:PORT"),
        ("a=localhost:http", "port 'http' must be a whole number"),
        ("a=localhost:70000", "port 70000"),
        ("=localhost:1", "member name ''"),
        ("a=localhost:1,zone", "'zone' must be region=R, zone=Z, weight=N"),
        ("a=localhost:1,zone=", "'zone=' must be region=R, zone=Z, weight=N"),
        ("a=localhost:1,weight=heavy", "weight 'heavy' must be a whole number"),
        ("a=localhost:1,weight=0", "weight 0"),
        ("a=localhost:1,color=red", "'color=red' must be region=R, zone=Z, weight=N"),
        ("a=localhost:1,zone=x,zone=y", "zone is given twice"),
    ],
)
def test_malformed_member_text_is_rejected_with_the_cause(text: str, cause: str) -> None:
    with pytest.raises(TopologyInvalid) as refusal:
        member_from_text(text, 1)
    assert cause in str(refusal.value)


def test_topology_with_fields_of_a_newer_format_or_unknown_voters_is_rejected() -> None:
    entry = PartitionEntry((1, 2, 3), keepers=(4,))
    early = founding_view(some_topology(4, partitions=1))
    early = msgspec.structs.replace(early, partitions=(entry,))
    for topology, cause in (
        (early, "need format 2"),
        (msgspec.structs.replace(topology_with_moves(), voters=(1, 9)), "unknown voter 9"),
    ):
        with pytest.raises(TopologyInvalid, match=cause):
            check_topology(topology)

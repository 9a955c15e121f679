"""Parses the description of a node or machine, as given to ``--node`` and ``--join``."""

import re
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from kvorum.model.cluster.node_names import numbered_name
from kvorum.model.cluster.regions import region_from_text
from kvorum.model.cluster.topology import Member, TopologyInvalid, check_member

CORES_MAX: Final = 256


def members_from_texts(texts: Iterable[str], first_id: int) -> tuple[Member, ...]:
    """Parse nodes and machines. ``cores=N`` stands for N nodes on consecutive ports."""
    members: list[Member] = []
    for text in texts:
        first, *options = text.split(",")
        counts = [option for option in options if option.partition("=")[0] == "cores"]
        rest = [option for option in options if option not in counts]
        node = member_from_text(",".join([first, *rest]), first_id + len(members))
        if len(counts) > 1:
            raise TopologyInvalid(f"node {node.name}: cores is given twice")
        cores = _parse_int(f"node {node.name}: cores", counts[0].partition("=")[2]) if counts else 1
        if not 1 <= cores <= CORES_MAX:
            raise TopologyInvalid(f"node {node.name}: cores must be from 1 to {CORES_MAX}")
        for index in range(cores):
            name = numbered_name(node.name, index + 1) if cores > 1 else node.name
            members.append(replace(node, id=node.id + index, name=name, port=node.port + index))
            check_member(members[-1])
    return tuple(members)


def member_from_text(text: str, member_id: int) -> Member:
    """Parse ``name=HOST:PORT[,region=R][,zone=Z][,weight=N]``. An IPv6 host must be in brackets."""
    first, *options = text.split(",")
    name, equals, address = first.partition("=")
    if not equals:
        raise TopologyInvalid(
            f"node {text!r}: must be NAME=HOST:PORT[,region=R][,zone=Z][,weight=N]"
        )
    host, port = _host_and_port(name, address)
    region = zone = ""
    weight = 1
    seen_keys: dict[str, None] = {}
    for option in options:
        key, _, setting = option.partition("=")
        if key in seen_keys:
            raise TopologyInvalid(f"node {name}: {key} is given twice")
        seen_keys[key] = None
        if key == "zone" and setting:
            zone = setting
        elif key == "region" and setting:
            region = region_from_text(setting)
        elif key == "weight":
            weight = _parse_int(f"node {name}: weight", setting)
        else:
            raise TopologyInvalid(
                f"node {name}: {option!r} must be region=R, zone=Z, weight=N or cores=N"
            )
    member = Member(member_id, name, host, port, zone, weight, region=region)
    check_member(member)
    return member


def _host_and_port(name: str, address: str) -> tuple[str, int]:
    if address.startswith("["):
        host, bracket, port = address[1:].partition("]:")
        if not bracket:
            raise TopologyInvalid(f"node {name}: {address!r} must be [IPv6 ADDRESS]:PORT")
    else:
        host, colon, port = address.rpartition(":")
        if not colon:
            raise TopologyInvalid(f"node {name}: {address!r} must be HOST:PORT")
        if ":" in host:
            raise TopologyInvalid(f"node {name}: put the IPv6 address of {address!r} in brackets")
    return host, _parse_int(f"node {name}: port", port)


def _parse_int(field: str, text: str) -> int:
    if re.fullmatch("[0-9]{1,6}", text) is None:
        raise TopologyInvalid(f"{field} {text!r} must be a whole number")
    return int(text)

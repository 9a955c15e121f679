"""Decides which ``Host`` headers a port without authentication accepts.

The owner of a public domain can point it at any address, and so let a web page send requests to a
node that only the visitor's browser can reach (DNS rebinding). The browser names that domain in
``Host``. A port therefore accepts only the names that no stranger can own, and those that the
operator has chosen.
"""

from typing import Final

from kvorum.api.http.headers import host_of, is_local_host
from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import Topology

# These are not in the public DNS. Names without a dot, such as those of containers, are not either.
PRIVATE_DOMAINS: Final = (".internal", ".local", ".svc")


def is_listed_host(host: bytes, config: NodeConfig) -> bool:
    """Return whether every port accepts a ``Host`` header, also on a loopback address."""
    listed = config.http_host_names
    return is_local_host(host) or "*" in listed or host_of(host) in listed


def is_network_host(host: bytes, config: NodeConfig, topology: Topology) -> bool:
    """Return whether a ``Host`` header is a name by which other machines may reach the node."""
    name = host_of(host)
    if not name:
        return False
    origins = [*config.http_origins, config.dynamodb_cors_origin]
    return (
        "." not in name
        or name.endswith(PRIVATE_DOMAINS)
        or any(name == member.host.lower().rstrip(".") for member in topology.members)
        or any(name == host_of(origin.partition("://")[2].encode()) for origin in origins)
    )

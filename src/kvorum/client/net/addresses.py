"""Parses node addresses."""

import re
from typing import Any, Final, NamedTuple

from kvorum.base.overrides import override
from kvorum.base.text_encoding import bare
from kvorum.errors import BadRequest
from kvorum.model.cluster.host_checks import is_multicast

DEFAULT_PORT: Final = 7401
# The addresses of ``kvorum up``, which clients and commands use if they are given none.
DEFAULT_NODES: Final = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"
# Advice for a damaged connection URL or CA file.
COPY_ADVICE: Final = "check that it was copied completely"
# The end of every simulated node's host name (``simulator/simulation.py``).
SIMULATED_DOMAIN: Final = ".simulated..invalid"


class Address(NamedTuple):
    host: str
    port: int

    @override
    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_addresses(given: str | list[str] | tuple[str, ...]) -> list[Address]:
    """Parse ``host:port`` addresses from a list or a comma-separated string.

    IPv6 addresses must be in brackets. Surrounding quotes and whitespace are ignored, and so are
    empty items in a string.
    """
    texts: Any = given
    if isinstance(given, str):
        texts = [text for text in bare(given).split(",") if bare(text)]
    if not isinstance(texts, list | tuple) or not all(isinstance(text, str) for text in texts):
        raise BadRequest(
            f"addresses must be a HOST:PORT string or a list of such strings, not {given!r}"
        )
    addresses = dict.fromkeys(map(parse_address, texts))
    if not addresses:
        raise BadRequest("no node address was given")
    return list(addresses)


def refuse_simulated(addresses: list[Address]) -> None:
    """Raise ``BadRequest`` if a client with real sockets was given a simulated node's address."""
    for address in addresses:
        if address.host.endswith(SIMULATED_DOMAIN):
            raise BadRequest(
                f"{address} is the address of a simulated node, which a real client cannot reach. "
                "Connect with kvorum.connect() in the process of the test, while the simulated "
                "cluster runs, or start real nodes with kvorum.testing.Processes"
            )


def address_groups(addresses: list[Address]) -> list[list[Address]]:
    """Return the groups of addresses to try, one group after another, until a node responds.

    The first default address is tried alone, because it may be a single-node cluster while the
    other default ports belong to another cluster.
    """
    is_default = addresses == parse_addresses(DEFAULT_NODES)
    return [addresses[:1], addresses] if is_default else [addresses]


def parse_address(text: str, default_port: int = DEFAULT_PORT) -> Address:
    text = bare(text)
    scheme, is_url, _ = text.partition("://")
    # The text before the @ might be a secret key, so the error message must not quote it.
    if "@" in text:
        text = "..." + text[text.rindex("@") :]
        if not is_url or scheme[1:] == "kvorum":  # A bracket or quote precedes the URL.
            raise BadRequest(
                f"address {text!r}: a URL with credentials must begin with kvorum://; {COPY_ADVICE}"
            )
    if "?ca=" in text:
        raise BadRequest(f"a URL that contains '?ca=' must begin with kvorum://; {COPY_ADVICE}")
    if is_url:
        raise BadRequest(f"address {text!r}: must be HOST:PORT, without {scheme}://")
    if re.search(r"\s", text):
        raise BadRequest(
            f"address {text!r}: contains a space; separate several addresses with commas"
        )
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            raise BadRequest(f"address {text!r}: must be [IPv6 ADDRESS]:PORT")
        port = rest[1:]
    else:
        host, _, port = text.partition(":")
        if ":" in port:
            raise BadRequest(f"address {text!r}: put an IPv6 address in brackets")
    if not host:
        raise BadRequest(f"address {text!r}: must be HOST:PORT")
    if is_multicast(host):
        raise BadRequest(
            f"address {text!r}: a multicast or reserved address cannot be a node's address"
        )
    if not port:
        return Address(host, default_port)
    if re.fullmatch("[0-9]{1,5}", port) is None or not 0 < int(port) < 65536:
        raise BadRequest(f"address {text!r}: the port must be a number from 1 to 65535")
    return Address(host, int(port))

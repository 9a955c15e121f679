"""The names of a machine's nodes: ``kvorum serve --name m1 --cores 2`` runs m1-1 and m1-2."""

import re


def numbered_name(machine: str, number: int) -> str:
    """Return the name of a machine's node. Numbers begin at 1."""
    return f"{machine}-{number}"


def number_of(node: str, machine: str) -> int:
    """Return the number of a node on a machine, or 0 if its name does not belong to the machine.

    A machine that began as a single node has a first node with the machine's own name.
    """
    if node == machine:
        return 1
    match = re.fullmatch(rf"{re.escape(machine)}-([1-9][0-9]*)", node)
    return int(match[1]) if match else 0


def certifies(certified: str, node: str) -> bool:
    """Return whether a certificate for the node or machine ``certified`` is valid for ``node``."""
    return bool(certified) and number_of(node, certified) > 0

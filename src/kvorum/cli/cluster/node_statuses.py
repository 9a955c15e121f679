"""Fetches the status of every node for a command, and the tables by which to judge it."""

from contextlib import suppress

from kvorum.client.inspection_results import Statuses, TableDescription, answers_in, describe_tables
from kvorum.client.ops.control_requests import make_list_tables
from kvorum.client.sync_client import Client
from kvorum.errors import NoNodeReachable, NotAllowed
from kvorum.wire.messages import StatusAnswer


def statuses_of(client: Client) -> Statuses:
    """Return each node's status, or the error with which the request for it has failed.

    Raises ``NotAllowed`` if no node returned a status and at least one denied access. The command
    would otherwise take the nodes for dead or empty.
    """
    statuses = client.statuses()
    refused = [answer for answer in statuses.values() if isinstance(answer, NotAllowed)]
    if refused and not answers_in(statuses):
        raise refused[0]
    return statuses


def tables_of(client: Client, statuses: Statuses) -> list[TableDescription]:
    """Return the tables according to the node that is most likely to know them all.

    A node that is cut off may have missed changes, and with a new disk it knows only the built-in
    table. A status that used its list would not mention that the other tables are unavailable.
    """
    answers = answers_in(statuses).values()
    if len(set(map(_knowledge_of_tables, answers))) > 1:
        request = make_list_tables(max(answers, key=_knowledge_of_tables).member)
        # If the node has failed since it sent its status, any other node will have to do.
        with suppress(NoNodeReachable):
            return describe_tables(client.runtime.run(request))
    # Unlike ``client.tables()``, this does not warn of an outage, which the statuses show anyway.
    return describe_tables(client.runtime.run(make_list_tables()))


def _knowledge_of_tables(status: StatusAnswer) -> tuple[bool, int, int]:
    """Rank a node. Several nodes with new disks may reach each other, and still know no table."""
    reachable = sum(peer.connected and not peer.silent for peer in status.peers)
    return status.tables > 1, reachable, status.tables

"""Fetches the status of every node for a command."""

from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.client.sync_client import Client
from kvorum.errors import NotAllowed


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

"""``kvorum up --cut`` and ``--heal``: simulate a network partition between local regions.

The nodes poll a file in the cluster's folder (see ``server/net/network_split.py``), so the command
only writes that file and waits until the nodes have noticed.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvorum.base.retry import Retry
from kvorum.cli.cluster.certificates import local_file
from kvorum.cli.framework.output import out
from kvorum.cli.local.scale import check_running
from kvorum.cli.node.settings import read_topology
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest
from kvorum.local.child_processes import TOPOLOGY_FILE
from kvorum.model.cluster.regions import region_name
from kvorum.server.disk.atomic_write import write_atomically
from kvorum.status.regions import connectivity_text, regions_of

CUT_FILE: Final = "cut"
DETECTION_TIMEOUT_SECONDS: Final = 20.0  # How long to wait for the nodes to report the change.


def reset_cut_file(data: Path) -> Path:
    """End any simulated network partition from an earlier run.

    Returns the path of the file that controls the simulation.
    """
    file = data.absolute() / CUT_FILE
    file.unlink(missing_ok=True)
    return file


def cut_regions(data: Path, wanted: Sequence[str]) -> None:
    """Disconnect the ``wanted`` regions from the others, or reconnect all if the list is empty."""
    check_running(data)
    topology = read_topology(data / TOPOLOGY_FILE)
    known = [region_name(region) for region in topology.regions]
    names = [region_name(region) for region in wanted]
    if len(known) == 1:
        raise BadRequest(
            f"the cluster in {data} has only one region. To start a cluster with two, run "
            "`kvorum up --regions eu,us` with another --data directory"
        )
    for name in names:
        if name not in known:
            raise BadRequest(f"there is no region {name}; the regions are {', '.join(known)}")
    if len(wanted) == len(known):
        raise BadRequest(
            "--cut names all regions. Name only those on one side of the network partition"
        )
    if wanted:
        write_atomically(data / CUT_FILE, " ".join(names).encode())
    else:
        (data / CUT_FILE).unlink(missing_ok=True)
    addresses = [member.address for member in topology.members]
    with Client(addresses, secure=local_file(data, False)) as client:
        retry = Retry(client.runtime, DETECTION_TIMEOUT_SECONDS)
        while True:
            text = connectivity_text(regions_of(client.learn_topology(), client.statuses()))
            if bool(text) == bool(wanted) or not retry.pause():
                break
            out.progress("waiting for the nodes to detect the change")
    out.json({"cut": names, "text": text})
    out.line(
        f"{text}. To reconnect the regions: kvorum up --heal"
        if text
        else "all regions are connected"
    )

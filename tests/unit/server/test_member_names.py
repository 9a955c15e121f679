"""Log events identify nodes by name, and the JSON log also keeps their member ids."""

import json
import subprocess
import sys
from typing import Any

from structlog.testing import CapturingLogger

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.server.environment import ServerEnvironment
from tests.support.members import some_topology

TOPOLOGY = some_topology(4)
A, B, C, D = TOPOLOGY.members

# Logging is configured once per process, so the log is written by a child process.
LOG_ONE_EVENT = """
import sys
from kvorum.base.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.server.environment import ServerEnvironment
from kvorum.server.logging_setup import configure_logs
from tests.support.members import some_topology
configure_logs("a", sys.argv[1] == "json")
ServerEnvironment(Ring(some_topology(4)), NodeConfig(), 1).report("member_dead", member=2, by=3)
"""


def logged_line(log_format: str) -> str:
    command = [sys.executable, "-c", LOG_ONE_EVENT, log_format]
    return subprocess.run(command, capture_output=True, text=True, check=True).stderr


def three_node_environment() -> ServerEnvironment:
    return ServerEnvironment(Ring(some_topology(3)), NodeConfig(), A.id)


def reported_fields(env: ServerEnvironment, **fields: int) -> dict[str, Any]:
    logger = env._log = CapturingLogger()
    env.report("member_alive", **fields)
    return logger.calls[0].kwargs


def test_text_log_shows_node_names_instead_of_member_ids() -> None:
    fields = [word for word in logged_line("text").split() if "=" in word]
    assert fields == [f"by={C.name}", f"member={B.name}", "node=a"]


def test_json_log_keeps_member_ids_and_adds_names() -> None:
    event = json.loads(logged_line("json"))
    assert (event["member"], event["member_name"]) == (B.id, B.name)
    assert (event["by"], event["by_name"]) == (C.id, C.name)


def test_log_shows_the_name_of_the_node_that_reported_a_member_state() -> None:
    env = three_node_environment()
    assert reported_fields(env, member=B.id, by=A.id)["by_name"] == A.name
    assert reported_fields(env, member=B.id, by=0)["by_name"] == B.name


def test_log_shows_the_name_of_a_member_even_after_it_has_left() -> None:
    env = three_node_environment()
    assert reported_fields(env, member=D.id) == {"member": D.id}
    env.on_topology([B, C, D])
    assert reported_fields(env, member=D.id)["member_name"] == D.name
    env.on_topology([B, C])
    assert reported_fields(env, member=D.id)["member_name"] == D.name

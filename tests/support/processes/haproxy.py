"""Runs HAProxy with the configuration in ``deploy/`` in front of a test's cluster."""

import subprocess
from contextlib import contextmanager
from pathlib import Path
from socket import create_server

CONFIGURATION = Path(__file__).parents[3] / "deploy" / "haproxy" / "haproxy.cfg"


@contextmanager
def haproxy(program, cluster, folder, check_timeout="30s"):
    """Run the shipped configuration with the cluster's addresses, and yield its port."""
    with create_server(("127.0.0.1", 0)) as listening:
        text = CONFIGURATION.read_text()
        # The interval also limits a check's TLS handshake, which takes longer on a busy machine.
        if not cluster.secure:
            text = text.replace("inter 2s", "inter 200ms")
        text = text.replace("10.0.0.100:7480", f"fd@{listening.fileno()}")
        text = text[: text.index("    server m1-1")] + f"    timeout check {check_timeout}\n"
        for name, node in cluster.processes.items():
            text += f"    server {name} {node.http} port {node.admin.port}\n"
        (folder / "haproxy.cfg").write_text(text)
        command = [program, "-db", "-n", "100", "-f", folder / "haproxy.cfg"]
        variables = {"KVORUM_TLS": str(folder)} if cluster.secure else {}
        with subprocess.Popen(command, env=variables, pass_fds=[listening.fileno()]) as process:
            try:
                yield listening.getsockname()[1]
            finally:
                process.kill()

"""``kvorum watch`` with a real node."""

import json
import signal
import subprocess
import sys

from kvorum.testing.processes import Processes


def test_watch_command_survives_a_restart_and_saves_its_position_on_sigterm():
    with Processes(1) as nodes:
        command = [sys.executable, "-m", "kvorum", "watch", "--table", "jobs", "--name", "mail"]
        command += ["--json", "--nodes", nodes.address("a")]
        with nodes.client() as client:
            client.create_table("jobs", resolution="atomic")
            client.table("jobs")["job"] = b"first"
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen(command, text=True, **pipes) as watch:
            try:
                assert json.loads(watch.stdout.readline())["deleted"] is False
                nodes.kill("a")
                assert "retry" in watch.stderr.readline()
                nodes.start("a")
                with nodes.client() as client:
                    client.table("jobs").delete("job")
                    assert json.loads(watch.stdout.readline())["deleted"] is True
                    client.table("jobs")["job"] = b"last"
                    last = watch.stdout.readline()
            finally:
                watch.terminate()
            assert watch.wait() == -signal.SIGTERM
        again = subprocess.run([*command, "--timeout", "0.5"], text=True, check=True, **pipes)
        # The last change is repeated if the signal arrived before its position was saved.
        assert again.stdout in ("", last)

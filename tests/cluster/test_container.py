"""Follows the container file's instructions without a container, and checks the resulting node.

Temporary directories replace the image's paths, and the installed packages replace the package
index.
"""

import json
import os
import signal
import site
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.cli.node.settings import DEFAULT_PORTS
from kvorum.client.net.addresses import DEFAULT_PORT
from tests.support.command_line import kvorum
from tests.support.processes.container import copy_context, documented_run, texts_of
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

# Without --ignore-installed, pip would uninstall kvorum from the environment that runs this test.
INSTALLED_ALREADY = ["--no-deps", "--no-index", "--no-build-isolation", "--ignore-installed"]
ADMIN = f"127.0.0.1:{DEFAULT_PORTS['--admin']}"


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Run the build stage, and return the directory that becomes the image's ``/usr/local``."""
    folder = tmp_path_factory.mktemp("image")
    copied, _ = texts_of("COPY")
    assert copied == ". /source"
    copy_context(folder / "source")
    words = json.loads(texts_of("RUN")[0])
    assert words[:2] == ["pip", "install"]
    for word in words[2:]:
        assert word in {"--no-cache-dir", "--prefix", "--constraint"} or word.startswith("/"), word
    local_words = [
        word.replace("/source", f"{folder}/source").replace("/opt", f"{folder}/opt")
        for word in words
    ]
    command = [sys.executable, "-m", *local_words, "--quiet", *INSTALLED_ALREADY]
    assert texts_of("ENV")[0] == "KVORUM_COMPILE=1"
    pure = os.environ | {"KVORUM_PURE": "1"}  # Skip compilation, which tests/compiled covers.
    result = subprocess.run(command, env=pure, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert texts_of("COPY")[1] == "--from=build /opt/kvorum /usr/local"
    return folder / "opt" / "kvorum"


def environment(image: Path) -> dict[str, str]:
    """Return environment variables that make Python prefer the image's packages to
    installed ones.
    """
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    site_packages = image / "lib" / version / "site-packages"
    assert (site_packages / "kvorum/api/admin/web/cluster.html").exists()
    assert not (site_packages / "tests").exists()
    assert list(site_packages.glob("kvorum-*.dist-info/licenses/NOTICE"))
    return {
        **os.environ,
        "PYTHONPATH": os.pathsep.join([str(site_packages), *site.getsitepackages()]),
    }


@pytest.fixture
def node(image: Path, tmp_path: Path) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    """Start the node of the documented ``podman run`` command. Yield it and its admin address."""
    port = free_port_range(2)
    admin = f"127.0.0.1:{port + 1}"
    topology = tmp_path / "topology.json"
    result = kvorum("init", str(topology), "--node", f"a=127.0.0.1:{port}")
    assert result.code == 0, result
    assert kvorum("secure", "init", str(tmp_path / "cluster.pem")).code == 0
    words = json.loads(texts_of("ENTRYPOINT")[0])
    run = documented_run()
    words += run[run.index("kvorum") + 1 :]
    replacements = {
        "/etc/kvorum/topology.json": str(topology),
        "/etc/kvorum/cluster.pem": str(tmp_path / "cluster.pem"),
        ADMIN: admin,
        "/var/lib/kvorum/a": str(tmp_path / "a"),
    }
    assert set(replacements) <= set(words), "the documented command names other places"
    process = subprocess.Popen(
        [image / "bin" / words[0], *(replacements.get(word, word) for word in words[1:])],
        env=environment(image),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    try:
        yield process, admin
    finally:
        process.kill()
        process.wait()
        assert process.stdout is not None
        process.stdout.close()


def test_image_starts_a_healthy_node_that_stops_cleanly_on_the_stop_signal(
    image: Path, node: tuple[subprocess.Popen[bytes], str]
) -> None:
    process, admin = node
    options, _, command = texts_of("HEALTHCHECK")[0].partition("CMD ")
    assert "--start-period" in options
    words = [word.replace(ADMIN, admin) for word in json.loads(command)]
    assert words[0] == "python"
    assert admin in words[2]

    def healthy() -> bool:
        check = [sys.executable, *words[1:]]
        return not subprocess.run(check, capture_output=True, check=False).returncode

    wait_until(lambda: healthy() or process.poll() is not None, "the health check fails for ever")
    assert process.poll() is None, process.communicate()[0].decode()
    process.send_signal(signal.Signals[texts_of("STOPSIGNAL")[0]])
    output = process.communicate()[0].decode()
    assert process.returncode == 0, output
    events = [json.loads(line) for line in output.splitlines()]
    assert events[-1]["event"] == "stopped"
    assert events[-1]["clean"], "the signal is none that a node stops cleanly at"
    assert not healthy(), "the check does not fail without a node"


def test_container_image_matches_its_documentation() -> None:
    assert texts_of("EXPOSE")[0].split() == [
        str(DEFAULT_PORT),
        *(str(DEFAULT_PORTS[option]) for option in ("--http", "--admin", "--dynamodb")),
    ]
    run = documented_run()
    mounts = [run[at + 1].split(":") for at, word in enumerate(run) if word == "--volume"]
    (data,) = json.loads(texts_of("VOLUME")[0])
    files, volume = mounts
    entry = json.loads(texts_of("ENTRYPOINT")[0])
    assert entry[entry.index("--topology") + 1] == f"{files[1]}/topology.json"
    assert run[run.index("--secure") + 1] == f"{files[1]}/cluster.pem"
    assert files[2] == "ro,U"
    assert volume[1] == data
    assert run[run.index("--data") + 1].startswith(f"{data}/")
    (user,) = [json.loads(text) for text in texts_of("RUN") if "useradd" in text]
    assert user[-1] == "kvorum"
    assert user[user.index("--uid") + 1] == texts_of("USER")[0]
    assert user[user.index("--home-dir") + 1] == data, "the user could not write there"
    assert texts_of("FROM")[-1] == "node", "the default target is not the node"
    bases = {text.split()[0] for text in texts_of("FROM")} - {"node"}
    python = f"python:{sys.version_info.major}.{sys.version_info.minor}"
    assert bases == {python, f"{python}-slim"}, "the first has a compiler"

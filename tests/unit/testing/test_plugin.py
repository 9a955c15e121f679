"""The pytest plugin, run in a separate pytest process as an application would use it."""

import subprocess
import sys
from pathlib import Path

import pytest

TESTS = """
import sys
import pytest

def test_an_installation_that_nobody_uses_costs_nothing():
    assert not [name for name in sys.modules if name.startswith(("kvorum.client", "kvorum.sim"))]

@pytest.fixture(params=["asyncio"])
def anyio_backend(request):
    return request.param

@pytest.mark.anyio
async def test_coroutines(kvorum_cluster):
    import kvorum
    async with kvorum.aconnect() as client:
        await client.table("default").set("alice", b"book")
        kvorum_cluster.partition("a", "bc")
        with pytest.raises(kvorum.QuorumNotMet):
            await client.table("default").set("alice", b"pen", sloppy=False)
        assert kvorum_cluster.client("b").table("default")["alice"] == b"book"

@pytest.fixture
def benchmark(): ...

def test_speed(kvorum_cluster, benchmark): ...

@pytest.mark.kvorum(5, node=4)
def test_wrong_options(kvorum_cluster): ...

@pytest.mark.kvorum(nodes=1, regions=("eu", "us"))
def test_regions(kvorum_cluster):
    kvorum_cluster.cut("us")

def test_what_happened_is_shown(kvorum_cluster):
    kvorum_cluster.kill("b")
    assert not "this fails"
"""


@pytest.mark.long
def test_plugin_provides_a_cluster_fixture_and_reports_seed_and_trace(tmp_path: Path) -> None:
    (tmp_path / "test_theirs.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--kvorum-seed", "7"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    for text in (
        "1 failed, 3 passed, 2 errors",
        "its speed is meaningless",
        "does not accept 5, node",
        "--kvorum-seed 7 repeats them",
        "kill b",
    ):
        assert text in done.stdout, done.stdout
    assert "member_dead" not in done.stdout
    command += ["--kvorum-trace", "-k", "happened"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "a: member_dead {'member': 'b'" in done.stdout


DJANGO_TESTS = """
import pytest
from django.conf import settings

CACHES = {"default": {"BACKEND": "kvorum.django_cache.KvorumCache"}}
settings.configure(SECRET_KEY="x", CACHES=CACHES)
from django.core.cache import cache
from kvorum.sessions.django import SessionStore

@pytest.mark.kvorum(nodes=1)
@pytest.mark.parametrize("number", range(3))
def test_site(request, number):
    request.getfixturevalue("kvorum_processes" if number else "kvorum_cluster")
    assert cache.get_or_set("visits", number) == number
    session = SessionStore()
    session["user"] = number
    session.save()
    assert SessionStore(session.session_key)["user"] == number
"""


@pytest.mark.long
def test_backends_of_django_use_the_cluster_of_each_test(tmp_path: Path) -> None:
    (tmp_path / "test_theirs.py").write_text(DJANGO_TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-W", "error"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "3 passed in" in done.stdout, done.stdout
    assert done.returncode == 0, done.stderr  # At its end, pytest looks for unclosed sockets.

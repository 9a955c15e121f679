"""A bucket on loopback, each kind of backup location, and commands on a simulated cluster."""

from datetime import UTC, datetime
from functools import partial

import pytest

from kvorum.backup.stores import leases
from kvorum.backup.stores.key import create_key
from kvorum.base.backoff import Backoff
from kvorum.cli.backup.location import open_location
from kvorum.testing import Cluster
from tests.support.cluster_time import set_cluster_time
from tests.support.command_line import Terminal, connect_commands_to
from tests.support.s3_server import s3_server


@pytest.fixture(scope="module")
def s3():
    with s3_server() as server:
        # obstore's first request opens descriptors for good, which would count as a test's leak.
        with pytest.MonkeyPatch.context() as patch:
            open_location(server.new_bucket(patch))
        yield server


@pytest.fixture
def bucket(s3, monkeypatch):
    """The URL of a prefix in a new bucket."""
    monkeypatch.setattr("kvorum.base.retry.Backoff", partial(Backoff, first_us=1_000))
    monkeypatch.setattr(leases, "RENEW_SECONDS", 0.5)
    return s3.new_bucket(monkeypatch)


@pytest.fixture
def key_file(tmp_path):
    create_key(tmp_path / "backup.key")
    return tmp_path / "backup.key"


@pytest.fixture
def arguments(kind, bucket, key_file, tmp_path):
    """The command-line arguments for the kind of location with which a test is parametrized."""
    place = bucket if "bucket" in kind else str(tmp_path / "backups")
    return [place, "--key-file", str(key_file)] if "encrypted" in kind else [place]


@pytest.fixture
def reopen(arguments, key_file):
    """A function that opens the location as a new process would."""
    return lambda: open_location(arguments[0], key_file if arguments[1:] else None)


@pytest.fixture
def cluster(monkeypatch):
    with Cluster() as cluster:
        set_cluster_time(cluster, datetime.now(UTC))
        connect_commands_to(cluster, monkeypatch)
        yield cluster


@pytest.fixture
def terminal(cluster, capfdbinary):
    return Terminal(capfdbinary)

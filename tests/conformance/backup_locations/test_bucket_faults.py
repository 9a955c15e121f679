"""Buckets that fail, lack features or deny access, and processes that lose their leases."""

import random
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

from kvorum.backup.damage import damaged_leaves
from kvorum.backup.repository import Backup, backups_in
from kvorum.backup.service_claim import ServiceClaim
from kvorum.backup.stores import bucket_client, leases
from kvorum.backup.stores.files import LEASES
from kvorum.backup.stores.location import store_of
from kvorum.backup.stores.store import BucketUnavailable
from kvorum.cli.backup.location import open_location
from kvorum.errors import InUse
from tests.support.s3_server import SECRET, error_response


@pytest.fixture
def store(bucket):
    return store_of(open_location(bucket))


def test_listing_has_all_pages_even_if_one_fails(s3, store, monkeypatch):
    names = [f"{number}" for number in range(7)]
    for name in names:
        store.create(f"log/{name}", b"")
    monkeypatch.setenv("MOTO_S3_DEFAULT_MAX_KEYS", "2")
    s3.requests.clear()
    s3.fault = lambda request: error_response(503, "SlowDown") if len(s3.requests) == 3 else None
    assert [file.name for file in store.list("log")] == names
    assert len(s3.requests) == 5


def test_write_outlasts_a_series_of_503_responses(s3, store):
    s3.requests.clear()
    s3.fault = lambda request: error_response(503, "SlowDown") if len(s3.requests) < 6 else None
    store.create("file", b"data")
    assert store.read("file") == b"data"


def test_write_whose_response_times_out_is_not_mistaken_for_a_second_writer(
    s3, bucket, monkeypatch
):
    monkeypatch.setattr(bucket_client, "REQUEST_TIMEOUT_SECONDS", 0.5)
    store, done = store_of(open_location(bucket)), threading.Event()

    def lose_response(request):
        s3.fault = None
        response = s3.handle(request)
        done.wait()
        return response

    s3.fault = lose_response
    try:
        store.create("file", b"data")
    finally:
        done.set()
    assert sum(request.method == "PUT" for request in s3.requests) >= 2
    assert store.read("file") == b"data"


@pytest.mark.parametrize("suffix", [".data", ".index", "Z.json"])
def test_backup_fails_if_an_upload_keeps_failing(s3, bucket, terminal, monkeypatch, suffix):
    monkeypatch.setattr(bucket_client, "RETRY_SECONDS", 0)
    assert terminal.run("put", "key", "value") == 0
    failure = error_response(503, "SlowDown")
    s3.fault = lambda request: failure if request.path.endswith(suffix) else None
    assert terminal.run("backup", bucket) == 1
    assert "503" in terminal.stderr
    assert SECRET not in terminal.stderr
    s3.fault = None
    assert terminal.run("backup", "verify", bucket) == 2
    assert terminal.run("backup", bucket) == 0
    assert terminal.run("backup", "verify", bucket, "--json") == 0
    assert terminal.document()["records"] == 1


def test_unreachable_server_is_a_failure_rather_than_invalid_input(bucket, terminal, monkeypatch):
    monkeypatch.setattr(bucket_client, "RETRY_SECONDS", 0)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{closed.getsockname()[1]}"
        monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
        assert terminal.run("backup", bucket, "--every", "1h") == 1
    assert endpoint in terminal.stderr


@pytest.mark.parametrize("status", [None, 400, 501])
def test_server_that_ignores_or_rejects_conditional_writes_is_refused(
    s3, bucket, store, terminal, status
):
    def drop_condition(request):
        is_conditional = request.environ.pop("HTTP_IF_NONE_MATCH", None)
        return error_response(status, "NotImplemented") if is_conditional and status else None

    s3.fault = drop_condition
    assert terminal.run("backup", bucket) == 2
    assert "If-None-Match" in terminal.stderr
    assert store.list() == store.list(LEASES) == []


@pytest.mark.parametrize(
    ("status", "code"), [(403, "SignatureDoesNotMatch"), (400, "ExpiredToken")]
)
def test_wrong_credentials_are_reported_without_secrets(s3, bucket, terminal, status, code):
    s3.fault = lambda request: error_response(status, code)
    for command in ("backup", "backup list", "backup verify", "restore"):
        assert terminal.run(*command.split(), bucket) == 2
        assert all(word in terminal.stderr for word in (bucket, code, "AWS_ACCESS_KEY_ID"))
        assert SECRET not in terminal.stderr


def test_missing_bucket_is_refused(bucket, terminal):
    assert terminal.run("backup", "s3://absent/kvorum") == 2
    assert "s3://absent/kvorum" in terminal.stderr


def test_restore_needs_only_read_permission(s3, bucket, terminal):
    assert terminal.run("put", "key", "value") == terminal.run("backup", bucket) == 0
    denied = error_response(403, "AccessDenied")
    s3.fault = lambda request: None if request.method in ("GET", "HEAD") else denied
    assert terminal.run("restore", bucket, "-t", "default", "--as", "old", "--json") == 0
    assert terminal.document()["records"] == 1


def test_only_one_of_several_simultaneous_writers_gets_the_lease(bucket):
    barrier = threading.Barrier(3)

    def take(store):
        barrier.wait()
        with suppress(InUse):
            return store.locks.for_writer()

    stores = [store_of(open_location(bucket)) for _ in range(3)]
    with ThreadPoolExecutor(3) as pool:
        [lease] = filter(None, pool.map(take, stores))
    lease.close()


def test_paused_service_loses_its_lease_and_writes_nothing_until_it_has_it_again(
    bucket, monkeypatch
):
    monkeypatch.setattr(leases.Lease, "_keep_renewing", lambda lease: None)
    monkeypatch.setattr(leases, "EXPIRY_SECONDS", 1.5)
    location = open_location(bucket)
    store = store_of(location)
    with closing(ServiceClaim(location)) as paused:
        store.create("kvorum-backup.json", b"")
        ServiceClaim(open_location(bucket)).close()
        for write in (store.create, store.replace, lambda name, data: store.delete(name)):
            with pytest.raises(InUse):
                write("log/1", b"late")
        paused.check()
        store.create("log/1", b"data")
    assert not store.list(LEASES)


def test_reader_that_arrives_during_the_deletion_keeps_its_manifest(s3, store):
    store.create("manifest", b"contents")
    readers = []

    def arrive(request):
        if request.method == "DELETE" and not readers:
            readers.append(store.locks.for_reader("manifest"))

    s3.fault = arrive
    assert not store.locks.delete_unless_read("manifest")
    readers[0].close()
    assert store.read("manifest") == b"contents"


@pytest.mark.parametrize("option", ["--continuous", "--every=1h"])
def test_outage_while_a_service_starts_is_not_reported_as_invalid_input(
    s3, bucket, terminal, monkeypatch, option
):
    monkeypatch.setattr(bucket_client, "RETRY_SECONDS", 0)
    monkeypatch.setattr("signal.signal", lambda number, handler: None)
    s3.fault = lambda request: error_response(503, "SlowDown") if request.method == "PUT" else None
    assert terminal.run("backup", bucket, option) == 1


def test_outage_during_a_verification_is_not_mistaken_for_damage(
    s3, bucket, cluster, terminal, monkeypatch
):
    monkeypatch.setattr(bucket_client, "RETRY_SECONDS", 0)
    # The value is too large to be downloaded together with the file's header.
    cluster.client().table("default").set("key", random.Random(1).randbytes(500_000))
    assert terminal.run("backup", bucket) == 0
    with closing(Backup(backups_in(open_location(bucket))[-1])) as backup:
        failure = error_response(503, "SlowDown")
        s3.fault = lambda request: failure if request.path.endswith(".data") else None
        with pytest.raises(BucketUnavailable):
            list(damaged_leaves(backup, backup.contents))
        s3.fault = None
        assert not list(damaged_leaves(backup, backup.contents))

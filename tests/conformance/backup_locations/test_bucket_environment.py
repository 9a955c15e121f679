"""Renewed credentials, private certificate authorities, Object Lock, and full buckets."""

import json
import shlex
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta
from random import Random

import pytest
from werkzeug.serving import make_ssl_devcert

from kvorum.backup.continuous.service import ContinuousBackup
from kvorum.backup.creation.create import make_backup
from kvorum.backup.pruning.retention import prune
from kvorum.backup.repository import backups_in
from kvorum.backup.service_claim import RestartRequired
from kvorum.backup.stores import leases
from kvorum.backup.stores.location import own_files
from kvorum.cli.backup.location import open_location
from kvorum.errors import SettingsInvalid
from tests.support.cluster_time import allow_backdating
from tests.support.mentions import assert_mentions
from tests.support.s3_server import SECRET, error_response, s3_server

DAY = timedelta(days=1)


@pytest.fixture(autouse=True)
def _keep_signal_handlers(monkeypatch):
    monkeypatch.setattr("signal.signal", lambda number, handler: None)


@pytest.mark.parametrize("source", ["file", "process"])
def test_renewed_credentials_are_used_without_a_failure(s3, bucket, monkeypatch, tmp_path, source):
    def renew(key):
        settings = f"aws_access_key_id = {key}\naws_secret_access_key = {SECRET}"
        if source == "process":
            output = json.dumps({"Version": 1, "AccessKeyId": key, "SecretAccessKey": SECRET})
            command = shlex.join([sys.executable, "-c", f"print({output!r})"])
            settings = f"credential_process = {command}"
        file.write_text(f"[default]\n{settings}")
        expired = error_response(400, "ExpiredToken")
        s3.fault = lambda request: None if key in request.headers["Authorization"] else expired

    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file := tmp_path / "credentials"))
    renew("FIRST")
    store = open_location(bucket).store
    renew("SECOND")
    store.create("file", b"data")
    renew("THIRD")
    file.write_text("half written")
    with pytest.raises(PermissionError, match=file.name):
        store.read("file")
    renew("THIRD")
    assert store.size("file") == 4


def test_service_exits_if_the_token_in_its_environment_expires(s3, bucket, cluster, monkeypatch):
    monkeypatch.setenv("AWS_SESSION_TOKEN", SECRET)
    with closing(ContinuousBackup(cluster.client(), open_location(bucket))) as service:
        s3.fault = lambda request: error_response(400, "ExpiredToken")
        monkeypatch.setattr(leases, "EXPIRY_SECONDS", 0)
        with pytest.raises(RestartRequired, match="AWS_SESSION_TOKEN"):
            list(map(ContinuousBackup.step, [service] * 20))


@pytest.mark.parametrize("option", ["--continuous", "--every=1h"])
@pytest.mark.parametrize(
    ("method", "code"),
    [("GET", "RequestTimeTooSkewed"), ("PUT", "AccessDenied"), ("PUT", "QuotaExceeded")],
)
def test_refusal_at_the_start_of_a_service_is_explained_and_allows_a_restart(
    s3, bucket, terminal, option, method, code
):
    refusal = error_response(403, code, f"rule &lt;7&gt; forbids {SECRET} and {'x' * 50}.")
    s3.fault = lambda request: refusal if request.method == method else None
    assert terminal.run("backup", bucket, option) == 1
    assert f"{code}: rule <7> forbids ... and)" in terminal.stderr


def test_uploads_get_a_checksum_once_the_server_requires_one(s3, bucket):
    def lacks_checksum(request):
        return request.method == "PUT" and "x-amz-checksum-sha256" not in request.headers

    s3.fault = lambda request: lacks_checksum(request) and error_response(400, "InvalidRequest")
    store = open_location(bucket).store
    store.prepare()
    store.create("file", b"data")
    assert (store.read("file"), sum(map(lacks_checksum, s3.requests))) == (b"data", 1)


@pytest.mark.parametrize("status", [403, 409])
def test_bucket_that_refuses_deletions_is_reported_as_immutable(s3, bucket, terminal, status):
    refusal = error_response(status, "Retained", "until next year")
    s3.fault = lambda request: refusal if request.method == "DELETE" else None
    assert terminal.run("backup", bucket) == 1
    assert_mentions(terminal.stderr, "until next year", "immutable")


def test_upload_is_repeated_after_a_conflict_with_an_unfinished_request(s3, bucket):
    store = open_location(bucket).store
    conflicts = iter([error_response(409, "ConditionalRequestConflict")] * 4)
    s3.fault = lambda request: next(conflicts, None)
    store.create("file", b"data")
    assert store.read("file") == b"data"


def test_private_certificate_is_trusted_only_with_a_bundle(s3, monkeypatch, tmp_path):
    certificate, key = make_ssl_devcert(str(tmp_path / "server"), "localhost")
    with s3_server((certificate, key)) as server:
        url = server.new_bucket(monkeypatch)
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://localhost:{server.http.port}")
        for bundle in ("", key, str(tmp_path / "missing")):
            monkeypatch.setenv("AWS_CA_BUNDLE", bundle)
            with pytest.raises(SettingsInvalid, match="AWS_CA_BUNDLE"):
                open_location(url)
        assert not server.requests
        monkeypatch.setenv("AWS_CA_BUNDLE", certificate)
        assert open_location(url).store.list() == []


@pytest.mark.parametrize("kind", ["bucket", "encrypted folder"])
def test_listing_can_be_limited_to_a_range(reopen):
    store = reopen().store
    store.prepare()
    for name in "12468":
        store.create(f"log/{name}", b"")
    assert [file.name for file in store.list("log", "2", "5")] == ["4", "6"]


@pytest.fixture
def location(bucket, cluster, monkeypatch):
    """Three backups. The last one needs the data of the first, but not that of the second."""
    allow_backdating(monkeypatch)
    client, location = cluster.client(), open_location(bucket)
    for days, key in [(9, "constant"), (8, "changing"), (1, "changing")]:
        client.table("default").set(key, Random(days).randbytes(2_000), w=3)
        make_backup(client, location, "", now=lambda days=days: datetime.now(UTC) - days * DAY)
    return location


@pytest.mark.long
@pytest.mark.parametrize("has_started", [False, True])
@pytest.mark.parametrize("refuses_leases", [False, True])
def test_full_bucket_is_pruned_after_downloading_only_the_replacing_data(
    s3, bucket, cluster, terminal, location, monkeypatch, refuses_leases, has_started
):
    def refuse_until_data_is_deleted(request):
        if request.method == "DELETE" and request.path.endswith(".data"):
            s3.fault = None
        is_refused = request.method == "PUT" and (refuses_leases or request.data)
        return error_response(403, "QuotaExceeded") if is_refused else None

    first, _, last = own_files(location, ".data")
    s3.requests.clear()
    s3.fault = None if has_started else refuse_until_data_is_deleted
    with closing(
        ContinuousBackup(cluster.client(), open_location(bucket), keep=5 * DAY)
    ) as service:
        if has_started:
            s3.fault = refuse_until_data_is_deleted
            monkeypatch.setattr(leases.Lease, "_is_stale", lambda lease: s3.fault is not None)
            service.step()
    assert (len(backups_in(location)), own_files(location, ".data")) == (1, [first, last])
    read = {each.path.rpartition("/")[2] for each in s3.requests if each.method == "GET"}
    assert {name for name in read if name.endswith(".data")} == {last.name}
    assert terminal.run("backup", "verify", bucket) == 0


@pytest.mark.long
def test_full_bucket_of_another_cluster_is_not_pruned(s3, bucket, location):
    s3.fault = lambda request: request.method == "PUT" and error_response(403, "QuotaExceeded")
    with pytest.raises(OSError, match="QuotaExceeded"):
        prune(open_location(bucket), "another", DAY, lambda: datetime.now(UTC), timedelta())
    assert len(backups_in(location)) == 3

"""The continuous backup, point-in-time restore and undo on an encrypted bucket."""

from contextlib import closing
from datetime import timedelta

import pytest

from kvorum.backup.continuous.service import Intervals
from kvorum.backup.stores import bucket_client
from tests.support.cluster_time import allow_backdating
from tests.support.continuous_backup import SteppedService
from tests.support.s3_server import error_response

pytestmark = [pytest.mark.long, pytest.mark.parametrize("kind", ["encrypted bucket"])]


def test_bad_write_is_restored_and_undone(s3, cluster, terminal, arguments, reopen):
    table = cluster.client().table("default")
    with closing(SteppedService(cluster, reopen())) as service:
        service.mark()
        table.set("key", b"good value")
        since = service.mark().isoformat()
        table.set("key", b"bad value")
        until = service.mark().isoformat()
        service.mark()
    assert terminal.run("backup", "verify", *arguments) == 0
    assert terminal.run("restore", *arguments, "--at", since, "-t", "default", "--as", "old") == 0
    period = ("--since", since, "--until", until)
    assert terminal.run("undo", *arguments, "-t", "default", *period, "--yes") == 0
    assert table.get("key").value == cluster.client().table("old").get("key").value == b"good value"
    assert not any(b" value" in request.data for request in s3.requests)


def test_log_file_that_was_stored_despite_errors_is_saved_once(s3, cluster, reopen, monkeypatch):
    monkeypatch.setattr(bucket_client, "RETRY_SECONDS", 0)
    with closing(SteppedService(cluster, reopen())) as service:
        service.mark()

        def lose_response(request):
            if request.path.endswith(".log") and not service.failures:
                s3.handle(request)
                return error_response(503, "SlowDown")
            return None

        s3.fault = lose_response
        cluster.client().table("default").set("key", b"value")
        assert service.values_at(service.mark()) == {"key": [b"value"]}
        assert len(service.failures) == 1


def test_service_prunes_its_log_and_keeps_the_rest_restorable(cluster, reopen, monkeypatch):
    allow_backdating(monkeypatch)
    cluster.client().table("default").set("key", b"value")
    options = {"keep": timedelta(seconds=5), "intervals": Intervals(base_us=15_000_000)}
    with closing(SteppedService(cluster, reopen(), **options)) as service:
        service.run(40)
        timeline = service.timeline()
        assert timeline.files.numbers()[0] > 1
        assert service.values_at(timeline.periods()[0].start) == {"key": [b"value"]}
        assert not service.failures

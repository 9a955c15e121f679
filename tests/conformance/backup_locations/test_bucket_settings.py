"""The URLs, credentials and endpoints of the three providers. All requests go to loopback."""

import sys

import pytest

from kvorum.backup.stores.providers import find_provider, parse_url
from kvorum.cli.backup.location import open_location
from kvorum.errors import SettingsInvalid
from tests.support.s3_server import SECRET, error_response

pytestmark = pytest.mark.usefixtures("bucket")


@pytest.fixture
def no_keys(bucket, monkeypatch):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")


def refusal(url):
    with pytest.raises(SettingsInvalid) as raised:
        open_location(url)
    assert SECRET not in str(raised.value)
    return str(raised.value)


@pytest.mark.parametrize(("scheme", "word"), [("s3", "AWS_"), ("GS", "GOOGLE_"), ("az", "AZURE_")])
def test_missing_credentials_are_reported_without_any_request(s3, no_keys, scheme, word):
    assert word in refusal(f"{scheme}://acme/kvorum")
    assert not s3.requests


def test_missing_extra_is_named(bucket, monkeypatch):
    monkeypatch.setitem(sys.modules, "obstore", None)
    assert "[bucket]" in refusal(bucket)


@pytest.mark.parametrize(
    "url",
    ["s3://id:{}@acme/a", "s3://id/{}@acme", "az://acme/a?sig={}", "s4://{}", "s3://acme/a/../{}"],
)
def test_malformed_url_is_refused_without_being_quoted(s3, url):
    assert "URL" in refusal(url.format(SECRET))
    assert not s3.requests


@pytest.mark.parametrize("suffix", ["", "/", "/a b/ü+%20~*/"])
def test_any_prefix_can_be_used(bucket, suffix):
    store = open_location(bucket.removesuffix("/kvorum") + suffix).store
    store.create("log/1", b"data")
    assert (store.list("log"), store.read("log/1")) == ([("1", 4)], b"data")


@pytest.mark.parametrize(
    ("scheme", "name", "value"),
    [
        ("s3", "AWS_ENDPOINT_URL", "http://id:{secret}@{host}"),
        ("s3", "AWS_ENDPOINT_URL", "{host}"),
        ("s3", "AWS_SESSION_TOKEN", "{secret}\nmore"),
        ("s3", "AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
        ("s3", "AWS_REGION", "<region>"),
        ("s3", "AWS_PROFILE", "absent"),
        ("s3", "KVORUM_BUCKET_CREDENTIALS", "{secret}"),
        ("gs", "GOOGLE_SERVICE_ACCOUNT_KEY", '"{secret}"'),
        ("gs", "GOOGLE_APPLICATION_CREDENTIALS", '{{"private_key": "{secret}"}}'),
        ("az", "AZURE_STORAGE_CONNECTION_STRING", "AccountName=acme;AccountKey={secret}!"),
        ("az", "AZURE_STORAGE_KEY", "{secret}"),
    ],
)
def test_invalid_setting_is_refused_without_being_quoted(s3, monkeypatch, scheme, name, value):
    monkeypatch.setenv(name, value.format(secret=SECRET, host=s3.endpoint.removeprefix("http://")))
    refusal(f"{scheme}://acme")
    assert not s3.requests


def test_aws_profile_supplies_keys_and_region(s3, bucket, no_keys, tmp_path, monkeypatch):
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/config").write_text("[profile ops]\nregion = eu-west-1\n")
    keys = f"[ops]\naws_access_key_id = OPS\naws_secret_access_key = {SECRET}\n"
    (tmp_path / ".aws/credentials").write_text(keys)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_PROFILE", "ops")
    open_location(bucket)
    assert all(part in s3.requests[0].headers["Authorization"] for part in ("=OPS/", "/eu-west-1/"))
    (tmp_path / ".aws/credentials").write_text(keys + "role_arn = other\n")
    assert "export-credentials" in refusal(bucket)
    (tmp_path / ".aws/credentials").write_text(SECRET)
    assert ".aws/credentials" in refusal(bucket)


@pytest.mark.parametrize(
    ("scheme", "settings", "sent"),
    [
        ("gs", {"GOOGLE_BEARER_TOKEN": SECRET}, f"Bearer {SECRET}"),
        ("az", {"AZURE_STORAGE_ACCOUNT": "me", "AZURE_STORAGE_KEY": SECRET}, "SharedKey me:"),
        ("az", {"AZURE_STORAGE_CONNECTION_STRING": f"AccountName=me;AccountKey={SECRET}"}, "me:"),
        ("az", {"AZURE_STORAGE_ACCOUNT": "me", "AZURE_STORAGE_SAS_TOKEN": f"sig={SECRET}"}, SECRET),
    ],
)
def test_google_and_azure_credentials_reach_the_endpoint_but_no_message(
    s3, monkeypatch, scheme, settings, sent
):
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    s3.fault = lambda request: error_response(403, "Denied")
    assert "403" in refusal(f"{scheme}://acme/kvorum")
    [request] = s3.requests
    assert (request.path, request.args["prefix"]) == ("/acme", "kvorum/")
    assert sent in request.headers.get("Authorization", request.url)


def test_bucket_in_another_region_names_the_setting(s3, bucket):
    s3.fault = lambda request: error_response(301, "PermanentRedirect")
    assert "AWS_REGION" in refusal(bucket)


def test_instance_credentials_can_be_chosen_explicitly(bucket, no_keys, monkeypatch):
    monkeypatch.setenv("KVORUM_BUCKET_CREDENTIALS", "instance")
    assert not find_provider(parse_url(bucket)).config["access_key_id"]

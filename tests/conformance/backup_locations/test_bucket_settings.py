"""The URLs, credentials and endpoints of the three providers. All requests go to loopback."""

import json
import shlex
import sys
from datetime import UTC, datetime, timedelta

import pytest
from werkzeug import Response

from kvorum.backup.stores import aws_credentials
from kvorum.cli.backup.location import open_location
from kvorum.errors import CommandFailed, SettingsInvalid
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


@pytest.mark.parametrize("package", ["obstore", "boto3"])
def test_missing_extra_is_named(bucket, monkeypatch, package):
    monkeypatch.setitem(sys.modules, package, None)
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
    assert "source_profile" in refusal(bucket)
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


def signing_key(request):
    return request.headers["Authorization"].partition("Credential=")[2].partition("/")[0]


def temporary_keys(key, minutes=60):
    expiration = f"{datetime.now(UTC) + timedelta(minutes=minutes):%Y-%m-%dT%H:%M:%SZ}"
    return {"AccessKeyId": key, "SecretAccessKey": SECRET, "Expiration": expiration}


@pytest.fixture
def profile(no_keys, tmp_path, monkeypatch):
    """The AWS configuration file."""
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    return tmp_path / "config"


@pytest.fixture
def identity_services(s3, no_keys):
    """Make the server on loopback the metadata service, a container's agent and STS too."""

    def respond(request):
        if request.path.endswith(("/api/token", "/security-credentials/")):
            return Response("role")
        if key := {"role": "INSTANCE", "task": "TASK"}.get(request.path.rpartition("/")[2]):
            return Response(json.dumps(temporary_keys(key) | {"Token": "token"}))
        if action := request.form.get("Action"):
            keys = temporary_keys("ROLE") | {"SessionToken": "token"}
            fields = "".join(f"<{name}>{value}</{name}>" for name, value in keys.items())
            result = f"<{action}Result><Credentials>{fields}</Credentials></{action}Result>"
            return Response(f"<{action}Response>{result}</{action}Response>")
        return None

    s3.fault = respond


@pytest.mark.usefixtures("identity_services")
def test_metadata_service_is_asked_only_on_request(s3, bucket, monkeypatch):
    assert "KVORUM_BUCKET_CREDENTIALS=instance" in refusal(bucket)
    assert not s3.requests
    monkeypatch.setenv("KVORUM_BUCKET_CREDENTIALS", "instance")
    open_location(bucket)
    assert signing_key(s3.requests[-1]) == "INSTANCE"
    s3.fault = lambda request: Response(status=404)
    with pytest.raises(CommandFailed, match="IAM role"):
        open_location(bucket)


@pytest.mark.usefixtures("identity_services")
@pytest.mark.parametrize("source", ["profile", "pod", "task"])
def test_role_is_used_without_the_metadata_service(s3, bucket, profile, monkeypatch, source):
    role = "arn:aws:iam::123456789012:role/backup"
    monkeypatch.setenv("AWS_DEFAULTS_MODE", "auto")
    if source == "profile":
        keys = f"aws_access_key_id = OPS\naws_secret_access_key = {SECRET}"
        profile.write_text(
            f"[default]\nrole_arn = {role}\nsource_profile = ops\n[profile ops]\n{keys}"
        )
    elif source == "pod":
        (token := profile.with_name("token")).write_text("identity")
        monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(token))
        monkeypatch.setenv("AWS_ROLE_ARN", role)
    else:
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{s3.endpoint}/task")
    open_location(bucket)
    assert signing_key(s3.requests[-1]) == ("TASK" if source == "task" else "ROLE")
    assert not [request for request in s3.requests if request.path.startswith("/latest")]


def test_keys_are_renewed_before_they_expire(s3, bucket, profile, monkeypatch):
    monkeypatch.setattr(aws_credentials, "CACHE_TIME", timedelta())
    output = profile.with_name("output")
    # Like a failing helper, the command prints its keys to standard error too.
    command = shlex.join(
        ["sh", "-c", 'cat "$0" && cat "$0" >&2 && grep -q Version "$0"', str(output)]
    )
    profile.write_text(f"[default]\ncredential_process = {command}")
    output.write_text(json.dumps(temporary_keys("FIRST", 1) | {"Version": 1}))
    store = open_location(bucket).store
    output.write_text(SECRET)
    with pytest.raises(PermissionError, match=r"renewed.*credential_process") as raised:
        store.list()
    assert SECRET not in str(raised.value)
    output.write_text(json.dumps(temporary_keys("SECOND") | {"Version": 1}))
    s3.requests.clear()
    store.list()
    assert [*map(signing_key, s3.requests)] == ["SECOND"]


def test_variables_of_an_env_file_are_cleaned_for_boto3(s3, bucket, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "KEY\r")
    monkeypatch.setenv("AWS_PROFILE", "")
    open_location(bucket)
    assert signing_key(s3.requests[-1]) == "KEY"


@pytest.mark.parametrize("text", ["", "~/.aws/{}\r"])
def test_aws_files_are_found_despite_the_variables_of_an_env_file(
    s3, bucket, no_keys, tmp_path, monkeypatch, text
):
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/config").write_text("[default]\nregion = eu-west-1\n")
    keys = f"[default]\naws_access_key_id = OPS\naws_secret_access_key = {SECRET}\n"
    (tmp_path / ".aws/credentials").write_text(keys)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_CONFIG_FILE", text.format("config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", text.format("credentials"))
    open_location(bucket)
    assert all(part in s3.requests[0].headers["Authorization"] for part in ("=OPS/", "/eu-west-1/"))


def test_default_profile_can_be_named_without_any_aws_file(s3, bucket, monkeypatch):
    monkeypatch.setenv("AWS_PROFILE", "default")
    open_location(bucket)
    assert signing_key(s3.requests[-1]) == "test"

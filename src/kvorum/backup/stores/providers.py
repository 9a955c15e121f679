"""Finds the credentials and the endpoint for Amazon S3, Google Cloud Storage or Azure.

obstore reads most environment variables itself. This module adds the settings of the providers'
own tools that obstore does not know. It also checks that there are credentials at all, because
obstore would otherwise ask the machine's metadata service, which outside a cloud only times out.
"""

import configparser
import os
import re
import shlex
import subprocess
from collections.abc import Callable
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import msgspec

from kvorum.base.bounded_input import read_file
from kvorum.base.variables import variable
from kvorum.errors import CommandFailed, SettingsInvalid

CREDENTIALS_VARIABLE: Final = "KVORUM_BUCKET_CREDENTIALS"
BUCKET_URL: Final = re.compile(r"([A-Za-z0-9]+)://([A-Za-z0-9][A-Za-z0-9._-]*)(/[^?#@\\]*)?")
ENDPOINT: Final = re.compile(
    r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:\d{1,5})?(/[\w./-]*)?", re.ASCII
)
PROCESS_TIMEOUT_SECONDS: Final = 60
PARTS_OF_HOST: Final = ("region", "account_name")


class Provider(NamedTuple):
    """How to connect to one provider."""

    store_class: str  # The name of a class in ``obstore.store``.
    config: dict[str, str]  # Settings in addition to the environment. Empty values are omitted.
    endpoint: str  # Empty for the provider's public endpoint.
    has_credentials: bool
    variables: str  # The most common variables for credentials, for use in messages.
    authorities: bytes = b""  # Further certificate authorities to trust, in PEM format.


class BucketUrl(NamedTuple):
    """A URL such as ``s3://bucket/prefix``."""

    scheme: str
    bucket: str
    prefix: str  # Without slashes at its ends.

    def of(self, name: str = "") -> str:
        """Return the URL of a file under the prefix."""
        return "/".join(filter(None, (f"{self.scheme}://{self.bucket}", self.prefix, name)))


def parse_url(text: str) -> BucketUrl:
    """Raises ``SettingsInvalid``, which does not quote the URL, because it may have a secret."""
    match = BUCKET_URL.fullmatch(text)
    if match is None or match[1].lower() not in PROVIDERS or not text.isprintable():
        raise SettingsInvalid(
            "the URL of a bucket must have the form s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or "
            "az://CONTAINER/PREFIX. Set the credentials and the endpoint in environment "
            "variables, such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL. For a folder, give its path"
        )
    prefix = (match[3] or "").strip("/")
    if prefix and {"", ".", ".."} & {*prefix.split("/")}:
        raise SettingsInvalid("the URL of a bucket must not have '//', '.' or '..' in its prefix")
    return BucketUrl(match[1].lower(), match[2], prefix)


def find_provider(url: BucketUrl) -> Provider:
    """Read the settings for a bucket. Raises ``SettingsInvalid`` or ``CommandFailed``."""
    source = variable(CREDENTIALS_VARIABLE)
    if source not in ("", "instance"):
        raise SettingsInvalid(f"{CREDENTIALS_VARIABLE}: must be 'instance', or not set")
    provider = PROVIDERS[url.scheme]()
    if not provider.has_credentials and not source:
        raise SettingsInvalid(
            f"{url.of()}: no credentials are configured for this URL. Set {provider.variables}. To "
            f"use the identity of this cloud machine, set {CREDENTIALS_VARIABLE}=instance"
        )
    if provider.endpoint and not _is_endpoint(provider.endpoint):
        raise SettingsInvalid(
            f"{url.of()}: the endpoint must have the form https://HOST:PORT or http://HOST:PORT, "
            "without credentials"
        )
    for name, value in provider.config.items():
        if not re.fullmatch(r"[A-Za-z0-9_.-]*" if name in PARTS_OF_HOST else r"[ -~]*", value):
            raise SettingsInvalid(f"{url.of()}: the setting {name} has an invalid character")
    return provider


def _is_endpoint(text: str) -> bool:
    """Check a URL, because obstore panics on an invalid one."""
    try:
        parts = urlsplit(text)
        host = parts.hostname or ""
        if host.rpartition(".")[2].isdecimal():
            ip_address(host)
        return parts.port != 0 and bool(ENDPOINT.fullmatch(text))
    except ValueError:
        return False


def _has_all(*names: str) -> bool:
    return all(map(variable, names))


def _amazon() -> Provider:
    profile = _aws_profile()
    has_role = (
        _has_all("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN")
        or _has_all("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
        or _has_all("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
    )
    names = ("access_key_id", "secret_access_key", "session_token")
    config = {name: variable(f"AWS_{name.upper()}") for name in names}
    if not any(config.values()) and not has_role:
        if profile.keys() & {"role_arn", "sso_session", "sso_start_url"}:
            raise SettingsInvalid(
                "kvorum can only use an AWS profile that has access keys or a credential_process. "
                "Add and select another profile with the line: credential_process = aws configure "
                f"export-credentials --profile {variable('AWS_PROFILE') or 'default'}"
            )
        config = {name: profile.get(f"aws_{name}", "") for name in names}
        if not any(config.values()) and (command := profile.get("credential_process")):
            config = _run_credential_process(command)
    has_keys = bool(config["access_key_id"] and config["secret_access_key"])
    endpoint = variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
    config |= {
        "endpoint": endpoint or profile.get("endpoint_url", ""),
        "region": variable("AWS_REGION", "AWS_DEFAULT_REGION") or profile.get("region", ""),
        "disable_bulk_delete": "true",  # Not every compatible server has that operation.
    }
    variables = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"
    bundle = variable("AWS_CA_BUNDLE") or profile.get("ca_bundle")
    authorities = _read_authorities(bundle) if bundle else b""
    return Provider(
        "S3Store", config, config["endpoint"], has_keys or has_role, variables, authorities
    )


class _ProcessCredentials(msgspec.Struct, rename="pascal"):
    access_key_id: str
    secret_access_key: str
    session_token: str | None = None


def _run_credential_process(command: str) -> dict[str, str]:
    """Get keys from the command in a profile. Errors do not quote its arguments or its output."""
    try:
        output = subprocess.check_output(
            command if os.name == "nt" else shlex.split(command),
            stdin=subprocess.DEVNULL,
            timeout=PROCESS_TIMEOUT_SECONDS,
        )
        keys = msgspec.json.decode(output, type=_ProcessCredentials)
    except (OSError, ValueError, subprocess.SubprocessError, msgspec.DecodeError) as error:
        raise CommandFailed(
            f"the credential_process of the AWS profile returned no keys ({type(error).__name__}). "
            "Run that command yourself to see the cause"
        ) from None
    return {name: value or "" for name, value in msgspec.structs.asdict(keys).items()}


def _read_authorities(file: str) -> bytes:
    try:
        contents = read_file(Path(file).expanduser())
    except OSError as error:
        raise SettingsInvalid(f"AWS_CA_BUNDLE: {file}: {error.strerror}") from None
    if b"-----BEGIN CERTIFICATE-----" not in contents:
        raise SettingsInvalid(f"AWS_CA_BUNDLE: {file}: this file has no certificate in PEM format")
    return contents


def _aws_profile() -> dict[str, str]:
    """Return the settings of the selected profile in the files of the AWS command line."""
    name = variable("AWS_PROFILE") or "default"
    settings: dict[str, str] = {}
    config_file = variable("AWS_CONFIG_FILE") or "~/.aws/config"
    credentials_file = variable("AWS_SHARED_CREDENTIALS_FILE") or "~/.aws/credentials"
    for file in (config_file, credentials_file):
        parser = configparser.RawConfigParser(strict=False)
        try:
            parser.read(os.path.expanduser(file), "utf-8")
        except (configparser.Error, UnicodeDecodeError):
            # The parser's message would quote a line, which may have a secret.
            raise SettingsInvalid(f"{file}: this is not a valid AWS configuration file") from None
        for section in (f"profile {name}", name):
            if parser.has_section(section):
                settings |= parser[section]
    if not settings and name != "default":
        raise SettingsInvalid(
            f"AWS_PROFILE: there is no profile {name!r} in {config_file} or {credentials_file}"
        )
    return settings


def _google() -> Provider:
    settings = variable("APPDATA") if os.name == "nt" else Path(variable("HOME"), ".config")
    has_login = os.path.exists(Path(settings, "gcloud", "application_default_credentials.json"))
    credentials = variable(
        "GOOGLE_APPLICATION_CREDENTIALS",
        "GOOGLE_SERVICE_ACCOUNT",
        "GOOGLE_SERVICE_ACCOUNT_PATH",
        "GOOGLE_SERVICE_ACCOUNT_KEY",
        "GOOGLE_BEARER_TOKEN",
    )
    endpoint = variable("GOOGLE_BASE_URL", "STORAGE_EMULATOR_HOST")
    config = {"base_url": endpoint, "bearer_token": variable("GOOGLE_BEARER_TOKEN")}
    variables = "GOOGLE_APPLICATION_CREDENTIALS"
    return Provider("GCSStore", config, endpoint, has_login or bool(credentials), variables)


def _azure() -> Provider:
    pairs = [part.partition("=") for part in variable("AZURE_STORAGE_CONNECTION_STRING").split(";")]
    fields = {name: value for name, _, value in pairs}
    if "AccountName" in fields and "EndpointSuffix" in fields:
        host = f"{fields['AccountName']}.blob.{fields['EndpointSuffix']}"
        fields.setdefault("BlobEndpoint", f"https://{host}")

    def setting(field: str, *names: str) -> str:
        return variable(*(f"AZURE_STORAGE_{name}" for name in names)) or fields.get(field, "")

    config = {
        "account_name": setting("AccountName", "ACCOUNT_NAME", "ACCOUNT"),
        "account_key": setting("AccountKey", "ACCOUNT_KEY", "ACCESS_KEY", "KEY"),
        "sas_key": setting("SharedAccessSignature", "SAS_TOKEN", "SAS_KEY"),
        "token": variable("AZURE_STORAGE_TOKEN"),
        "endpoint": setting("BlobEndpoint", "ENDPOINT") or variable("AZURE_ENDPOINT"),
    }
    has_credentials = (
        any(config[name] for name in ("account_key", "sas_key", "token"))
        or _has_all("AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET")
        or _has_all("AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE")
        or variable("AZURE_USE_AZURE_CLI") == "true"
    )
    variables = "AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY, or AZURE_STORAGE_CONNECTION_STRING"
    return Provider("AzureStore", config, config["endpoint"], has_credentials, variables)


PROVIDERS: Final[dict[str, Callable[[], Provider]]] = {"s3": _amazon, "gs": _google, "az": _azure}

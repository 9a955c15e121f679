"""Finds the credentials and the endpoint for Amazon S3, Google Cloud Storage or Azure.

obstore reads most environment variables itself. This module adds the settings of the providers'
own tools that obstore does not know. It also checks that there are credentials at all, because
obstore would otherwise ask the machine's metadata service, which outside a cloud only times out.
"""

import os
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from kvorum.base.bounded_input import read_file
from kvorum.base.variables import variable
from kvorum.errors import CommandFailed, SettingsInvalid

CREDENTIALS_VARIABLE: Final = "KVORUM_BUCKET_CREDENTIALS"
BUCKET_URL: Final = re.compile(r"([A-Za-z0-9]+)://([A-Za-z0-9][A-Za-z0-9._-]*)(/[^?#@\\]*)?")
ENDPOINT: Final = re.compile(
    r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:\d{1,5})?(/[\w./-]*)?", re.ASCII
)
PARTS_OF_HOST: Final = ("region", "account_name")


@dataclass(frozen=True, repr=False)  # The settings contain secrets.
class Provider:
    """How to connect to one provider."""

    store_class: str  # The name of a class in ``obstore.store``.
    config: dict[str, str]  # Settings in addition to the environment. Empty values are omitted.
    endpoint: str  # Empty for the provider's public endpoint.
    has_credentials: bool
    variables: str  # The most common variables for credentials, for use in messages.
    authorities: bytes = b""  # Further certificate authorities to trust, in PEM format.
    # A function that obstore calls for the current keys. They replace those in ``config``.
    credentials: Callable[[], object] | None = field(default=None, compare=False)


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
    from kvorum.backup.stores.aws_credentials import read_aws_settings

    may_ask_instance = bool(variable(CREDENTIALS_VARIABLE))
    settings, credentials = read_aws_settings(may_ask_instance)
    if credentials is None and may_ask_instance:
        raise CommandFailed(
            f"{CREDENTIALS_VARIABLE}=instance: the metadata service returned no AWS credentials. "
            "Check that this machine has an IAM role, and can reach the service"
        )
    names = ("access_key_id", "secret_access_key", "session_token")
    endpoint = variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")
    config = {name: settings.get(name, "") for name in names} | {
        "endpoint": endpoint or settings.get("endpoint_url", ""),
        "region": variable("AWS_REGION", "AWS_DEFAULT_REGION") or settings.get("region", ""),
        "disable_bulk_delete": "true",  # Not every compatible server has that operation.
    }
    variables = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"
    bundle = variable("AWS_CA_BUNDLE") or settings.get("ca_bundle")
    authorities = _read_authorities(bundle) if bundle else b""
    has_keys = credentials is not None
    return Provider(
        "S3Store", config, config["endpoint"], has_keys, variables, authorities, credentials
    )


def _read_authorities(file: str) -> bytes:
    try:
        contents = read_file(Path(file).expanduser())
    except OSError as error:
        raise SettingsInvalid(f"AWS_CA_BUNDLE: {file}: {error.strerror}") from None
    if b"-----BEGIN CERTIFICATE-----" not in contents:
        raise SettingsInvalid(f"AWS_CA_BUNDLE: {file}: this file has no certificate in PEM format")
    return contents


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

    def setting(part: str, *names: str) -> str:
        return variable(*(f"AZURE_STORAGE_{name}" for name in names)) or fields.get(part, "")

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

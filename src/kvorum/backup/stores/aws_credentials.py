"""Finds credentials for S3 through boto3, as the AWS command line does. Needs ``[bucket]``."""

from datetime import timedelta
from typing import Final

from botocore import exceptions
from botocore.session import Session
from obstore.auth.boto3 import Boto3CredentialProvider

from kvorum.base.variables import variable
from kvorum.errors import CommandFailed, SettingsInvalid

# obstore asks boto3 again five minutes before this time is over, and so once a minute. Its default
# of 30 minutes would keep using keys that have expired, because boto3 renews them later than that.
CACHE_TIME: Final = timedelta(minutes=6)
KEY_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
SETTINGS_ERRORS: Final = (
    exceptions.ConfigParseError,
    exceptions.InvalidConfigError,
    exceptions.PartialCredentialsError,
    exceptions.ProfileNotFound,
)


def read_aws_settings(
    may_ask_instance: bool,
) -> tuple[dict[str, str], Boto3CredentialProvider | None]:
    """Return the settings of the selected profile, and the source of keys if there is one.

    The settings include the current keys. Raises ``SettingsInvalid`` or ``CommandFailed``.
    """
    try:
        session = _session(may_ask_instance)
        settings = dict(session.get_scoped_config())
        if session.get_credentials() is None:
            return settings, None
        source = Boto3CredentialProvider(session, ttl=CACHE_TIME)
        keys = source()
    except SETTINGS_ERRORS as error:
        raise SettingsInvalid(f"the AWS settings are invalid: {error}") from None
    except Exception as error:  # boto3 passes on any error of a file, a process or a response.
        if getattr(error, "kwargs", {}).get("provider") == "custom-process":
            # The message would quote the output of the process, which may contain a secret.
            raise CommandFailed(
                "the credential_process of the AWS profile returned no keys. Run that command "
                "yourself to see the cause"
            ) from None
        raise CommandFailed(
            f"the AWS credentials cannot be obtained: {type(error).__name__}: {error}. Check them "
            "with `aws sts get-caller-identity`"
        ) from None
    return settings | {
        "access_key_id": keys["access_key_id"],
        "secret_access_key": keys["secret_access_key"],
        "session_token": keys.get("token") or "",
    }, source


def _session(may_ask_instance: bool) -> Session:
    session = Session()
    # boto3 would not ignore empty variables, or the line breaks at the ends of their values.
    settings = session.get_component("config_store")
    config_file = variable("AWS_CONFIG_FILE") or "~/.aws/config"
    credentials_file = variable("AWS_SHARED_CREDENTIALS_FILE") or "~/.aws/credentials"
    settings.set_config_variable("config_file", config_file)
    settings.set_config_variable("credentials_file", credentials_file)
    profile = variable("AWS_PROFILE", "AWS_DEFAULT_PROFILE")
    # The default profile need not exist, unless boto3 is given its name.
    settings.set_config_variable("profile", None if profile in ("", "default") else profile)
    region = variable("AWS_REGION", "AWS_DEFAULT_REGION") or settings.get_config_variable("region")
    settings.set_config_variable("region", region or "us-east-1")  # This is obstore's default too.
    # The mode "auto" would ask the metadata service for the machine's region.
    settings.set_config_variable("defaults_mode", "legacy")
    chain = session.get_component("credential_provider")
    chain.get_provider("env").environ = {name: variable(name) for name in KEY_VARIABLES}
    if not may_ask_instance:
        chain.remove("iam-role")
    return session

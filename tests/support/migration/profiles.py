"""Keeps the AWS clients of a test away from the machine's credentials and metadata service."""

import os
from pathlib import Path

import pytest

REGION = "eu-west-1"


def use_profiles(folder: Path, patch: pytest.MonkeyPatch) -> Path:
    """Define the profiles ``aws`` and ``other``, and ``empty`` without keys. Return their file."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        patch.delenv(name)
    keys = "aws_access_key_id = any\naws_secret_access_key = any\n"
    profiles = {"aws": keys, "other": keys, "empty": ""}
    text = "".join(f"[profile {name}]\nregion = {REGION}\n{it}" for name, it in profiles.items())
    (file := folder / "aws-config").write_text(text)
    patch.setenv("AWS_CONFIG_FILE", str(file))
    patch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    patch.setenv("no_proxy", "127.0.0.1")
    return file

"""Runs pytest on the files of a small application, as a user of the DynamoDB fixtures does."""

import os
import subprocess
import sys


def run_pytest(folder, files, *options, **variables):
    """Write the files into a folder, run pytest there, and return its output."""
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("AWS_") and not name.lower().endswith("_proxy")
    }
    return subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-p",
            "no:cacheprovider",
            "-p",
            "no:schemathesis",
            *options,
        ],
        cwd=folder,
        env=inherited | {"AWS_EC2_METADATA_DISABLED": "true"} | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    ).stdout

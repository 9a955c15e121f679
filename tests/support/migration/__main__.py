"""Runs the stand-in for AWS, or the application. ``__init__.py`` has the usage."""

import os
import shlex
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import boto3

from tests.support import migration
from tests.support.migration.application import Application
from tests.support.migration.aws import Aws

signal.signal(signal.SIGTERM, signal.default_int_handler)
with suppress(KeyboardInterrupt):
    match sys.argv[1:]:
        case ["aws", folder]:
            with Aws(Path(folder).absolute()) as aws:
                Application().install(aws)
                lines = ["unset ${!AWS_@}"]
                for name, value in (aws.variables | {"AWS_URL": aws.url}).items():
                    lines.append(f"export {name}={shlex.quote(value)}")
                (aws.folder / "env.sh").write_text("\n".join(lines) + "\n")
                sys.stderr.write(f"Ready at {aws.url}. In Bash, run: source {aws.folder}/env.sh\n")
                signal.pause()
        case ["application", url, profile]:
            client = boto3.Session(profile_name=profile).client("dynamodb", endpoint_url=url)
            application = Application(os.getpid())
            while True:
                application.write(client)
                if application.writes % 50 == 1:
                    sys.stderr.write(f"writes to {url}: {application.writes}\n")
                time.sleep(0.5)
        case _:
            sys.exit(migration.__doc__)

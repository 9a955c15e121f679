"""Checks an HTTP API against its OpenAPI document."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import jsonschema_rs

CONFIG = Path(__file__).parents[1] / "conformance" / "schemathesis.toml"
QUICK = os.environ.get("KVORUM_HYPOTHESIS_PROFILE") == "quick"
PHASES = "examples,coverage" if QUICK else "examples,coverage,fuzzing"
LINE_MAX = 400  # Output lines are truncated to this length, because generated keys can be long.


def run_schemathesis(url: str, operations: int, folder: Path) -> None:
    """Run Schemathesis on the document at ``url``, and check the number of tested operations."""
    done = subprocess.run(
        [
            Path(sys.executable).with_name("schemathesis"),
            f"--config-file={CONFIG}",
            "run",
            url,
            f"--phases={PHASES}",
            "--seed=20260401",
            "--generation-database=none",
            "--no-color",
        ],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
    )
    shown = "\n".join(line[:LINE_MAX] for line in (done.stdout + done.stderr).splitlines())
    if done.returncode:
        raise AssertionError(shown)
    assert f"Tested: {operations}" in shown, shown


def check_answer(openapi: Any, path: str, body: Any, method: str = "get") -> None:
    """Validate the body of a 200 response against the document's schema for this path."""
    content = openapi["paths"][path][method]["responses"]["200"]["content"]["application/json"]
    schema = {**content["schema"], "components": openapi["components"]}
    jsonschema_rs.validator_for(schema).validate(body)

"""Evaluates the supplied alert rules with ``promtool test``."""

import json
import subprocess
from pathlib import Path

RULES = Path(__file__).parents[2] / "deploy" / "prometheus" / "kvorum.rules.yml"


def run_promtool(folder: Path, test: dict[str, object]) -> None:
    file = folder / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    done = subprocess.run(
        ["promtool", "test", "rules", str(file)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr

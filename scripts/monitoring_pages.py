"""Generate the reference pages for log events and alerts. ``reference.py`` writes them."""

import posixpath
import re
from pathlib import Path
from typing import Final

import yaml

from kvorum.server.log_events import MEANINGS

RULES: Final = Path(__file__).resolve().parent.parent / "deploy/prometheus/kvorum.rules.yml"
# A section of the manual, as a text that is also read outside of the manual names it.
SECTION: Final = re.compile(r"docs/[\w/-]+\.md#([\w-]+)")

EVENTS_HEAD: Final = """\
# Log events

Each line of a node's [log](../operate/monitor.md#log) has an event name followed by fields. These
names are stable across releases, so you can search and alert on them.

The field `node` is the node that wrote the line, and `member` is the node that the event is about.
In the `member_*` events, `by` is the node that reported the new state. The JSON log has numeric ids
in `member` and `by`, and the names, once they are known, in `member_name` and `by_name`.
"""

ALERTS_HEAD: Final = """\
# Alerts

This page lists the alerts in `deploy/prometheus/kvorum.rules.yml`, which you
[install in Prometheus](../operate/monitor.md#prometheus). Each entry begins with the alert's
severity, and with how long its condition must last. For any alert, first run `kvorum status`.
"""


def events_page() -> str:
    parts = [EVENTS_HEAD]
    for subject, events in MEANINGS.items():
        entries = [
            f"- `{names.replace(', ', '`, `')}`: {_with_links(meaning)}\n"
            for names, meaning in events.items()
        ]
        parts += [f"## {subject}\n", "".join(entries)]
    return "\n".join(parts)


def alerts_page() -> str:
    groups = yaml.safe_load(RULES.read_text(encoding="utf-8"))["groups"]
    alerts = {rule["alert"]: rule for group in groups for rule in group["rules"] if "alert" in rule}
    parts = [ALERTS_HEAD]
    for name, rule in sorted(alerts.items()):
        severity = rule["labels"]["severity"].capitalize()
        delay = f", after {rule['for']}" if "for" in rule else ""
        parts += [
            f"## {name}\n",
            f"**{severity}{delay}.** {rule['annotations']['description']}\n",
            _with_links(rule["annotations"]["action"]) + "\n",
        ]
    return "\n".join(parts)


def _with_links(text: str) -> str:
    def link(section: re.Match[str]) -> str:
        title = section[1].replace("-", " ").capitalize()
        return f"[{title}]({posixpath.relpath(section[0], 'docs/reference')})"

    return SECTION.sub(link, text)

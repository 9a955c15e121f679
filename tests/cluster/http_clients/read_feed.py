"""Reads the change feed at a URL. Prints "open" for each connection, and each changed key."""

import json
import sys
from datetime import timedelta

from requests_sse import EventSource


def report(line):
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


with EventSource(
    sys.argv[1],
    reconnection_time=timedelta(milliseconds=100),
    max_connect_retry=1000,
    on_open=lambda: report("open"),
) as feed:
    for event in feed:
        if event.type == "position":
            report("position")
        elif event.data:
            report(json.loads(event.data)["key"]["text"])

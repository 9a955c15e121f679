"""Tells operators what a pod is doing, in its log and in ``kubectl describe pod``."""

import re
import time
from typing import Final

import structlog

from kvorum.base.variables import variable
from kvorum.kubernetes.api import Api, ApiError

# Kubernetes deletes events after an hour, so a lasting condition must be repeated.
REPEAT_SECONDS: Final = 300.0
MESSAGE_LENGTH_MAX: Final = 1000
COUNT: Final = re.compile(r" \d[\d,.]*")


class Events:
    """Reports messages, except those that differ from a recent one only in their counts."""

    def __init__(self, api: Api, pod: str) -> None:
        self._api = api
        self._pod = pod
        self._recent: dict[str, float] = {}

    def report(self, reason: str, message: str, *, is_warning: bool = False) -> None:
        now, pattern = time.monotonic(), COUNT.sub("", message)
        self._recent = {text: at for text, at in self._recent.items() if now - at < REPEAT_SECONDS}
        if pattern in self._recent:
            return
        self._recent[pattern] = now
        log = structlog.get_logger("kvorum")
        (log.warning if is_warning else log.info)("kubernetes", reason=reason, message=message)
        timestamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        event = {
            "metadata": {"generateName": f"{self._pod}-"},
            "involvedObject": {
                "apiVersion": "v1",
                "kind": "Pod",
                "namespace": self._api.namespace,
                "name": self._pod,
                "uid": variable("POD_UID"),
            },
            "source": {"component": "kvorum"},
            "type": "Warning" if is_warning else "Normal",
            "reason": reason,
            "message": message[:MESSAGE_LENGTH_MAX],
            "firstTimestamp": timestamp,
            "lastTimestamp": timestamp,
        }
        try:
            self._api.create("events", event)
        except ApiError as error:
            log.warning("kubernetes", reason="EventNotRecorded", message=str(error))

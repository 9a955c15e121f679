"""Translates the arguments of DynamoDB Local, so that its container can be replaced with ours."""

import os
from collections.abc import Sequence
from typing import Final

from kvorum.cli.framework.parser import UsageError

# kvorum always shares its tables between regions and keys, and keeps them in memory by default.
IGNORED: Final = ("-inMemory", "-sharedDb", "-disableTelemetry", "-optimizeDbBeforeStartup")
JVM_PREFIXES: Final = ("-D", "-X")
WITH_VALUE: Final = ("-jar", "-dbPath", "-port", "-cors")


def translate(words: Sequence[str]) -> list[str]:
    """Return the arguments of ``kvorum dynamodb``, with those of DynamoDB Local replaced."""
    translated: list[str] = []
    remaining = iter(words)
    for word in remaining:
        if word in WITH_VALUE:
            value = next(remaining, None)
            if value is None:
                raise UsageError(f"{word} needs a value")
            if word == "-cors":
                os.environ["KVORUM_DYNAMODB_CORS_ORIGIN"] = value
            elif word != "-jar":
                translated += ["--data" if word == "-dbPath" else "--listen-port", value]
        elif word == "-delayTransientStatuses":
            raise UsageError(f"{word} is not supported. With --strict, new tables are CREATING")
        elif word not in IGNORED and not word.startswith(JVM_PREFIXES):
            translated.append(word)
    if "-inMemory" in words and "-dbPath" in words:
        raise UsageError("-inMemory and -dbPath exclude each other")
    return translated

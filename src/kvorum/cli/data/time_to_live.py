"""The value of the option ``--ttl``."""

from math import isfinite
from typing import cast

from kvorum.client.arguments import FOREVER


class TimeToLive(float):
    """A time to live, parsed from a number of seconds or the word ``forever``."""

    def __new__(cls, text: str) -> "TimeToLive":
        if text == "forever":
            return cast(TimeToLive, FOREVER)
        try:
            seconds = super().__new__(cls, text)
        except ValueError:
            seconds = None
        if seconds is None or not isfinite(seconds):
            raise ValueError("must be a number of seconds, or forever")
        return seconds

"""The log of a trigger, which is the logger ``kvorum.triggers`` unless it is redirected."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvorum.base.terminal_text import escaped_line


def _escape_message(record: logging.LogRecord) -> bool:
    """Keep a message on one line, because a handler's error can quote any stored text."""
    message = record.getMessage()
    if not message.isprintable():
        record.msg, record.args = escaped_line(message), ()
    return True


logger: Final = logging.LoggerAdapter(logging.getLogger("kvorum.triggers"))
logger.logger.addFilter(_escape_message)


@contextmanager
def redirected_log(handler: logging.Handler) -> Iterator[None]:
    """Send the log to ``handler``, whatever logging configuration the user's code installs.

    ``dictConfig`` and ``logging.disable`` affect all loggers of the standard hierarchy, so this
    uses a separate hierarchy.
    """
    standard = logger.logger
    logger.logger = logging.Manager(logging.RootLogger(logging.INFO)).getLogger(standard.name)
    logger.logger.addFilter(_escape_message)
    logger.logger.addHandler(handler)
    try:
        yield
    finally:
        logger.logger = standard

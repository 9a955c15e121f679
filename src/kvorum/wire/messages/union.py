"""Finds all control messages of this package, so that nodes can decode them.

Clients do not import this module, because importing all messages would take longer than running a
short command.
"""

from importlib import import_module
from pkgutil import iter_modules
from typing import Final

from kvorum.wire import messages
from kvorum.wire.messages.base import Message, messages_in

CONTROL_TYPES: Final = messages_in(
    [
        import_module(f"{messages.__name__}.{module.name}")
        for module in iter_modules(messages.__path__)
        # The handshake has its own kinds of frames.
        if module.name not in ("handshake", "union")
    ],
    Message,
)

"""The ``@override`` decorator, for all supported Python versions.

The standard library has it from Python 3.12. Only type checkers use it, so older versions get a
decorator that does nothing. ``typing_extensions`` is not imported at run time, because that would
slow down the start of every command.
"""

import sys
from typing import TYPE_CHECKING

__all__ = ["override"]

if TYPE_CHECKING:
    from typing_extensions import override
elif sys.version_info >= (3, 12):
    from typing import override
else:

    def override(method):
        return method

"""The request headers with which a test harness describes a call to the emulator."""

from typing import Final

# The file and line that made the call, percent-encoded. Explanations repeat it.
CALLER: Final = "X-Kvorum-Caller"
# Identifies the call of the program that made the request, among those of one test. A trial uses
# it to tell a program's own writes from those of its earlier calls.
PROGRAM_CALL: Final = "X-Kvorum-Program-Call"
# The behaviors of strict mode that do not apply to the call, separated by commas, or ``ALL``.
WITHOUT: Final = "X-Kvorum-Without"
ALL: Final = "all"

"""Terms (section 5.1). A term has a counter in its high bits, and the candidate in its low 16 bits.

**Timed terms.** A replica that votes without all its witnesses may have been rolled back
(``protocol/health/rollbacks.py``). The absent owner then has terms and entries that the majority
has forgotten, and would use again. Only the time still tells the two histories apart, so such a
replica first enters a *timed* term, which is the wall time in microseconds. Its group follows.

A leader gives its records indexes above a timed term. They exceed those of the forgotten history,
because a log starts at the wall time and gains less than one entry per microsecond. The later
writes therefore win both the elections and anti-entropy when the absent owner returns.

Once a group has timed terms, each election takes the time again. Record indexes thus keep rising
even under a leader that has not seen the entries of its predecessor, which may be compacted.

If clocks disagree, a term takes the earlier time. Terms never fall, so a term from the future would
leave all later rollbacks unprotected until that time has come.
"""

from typing import Final

# Elections cannot count up to this term. As a time, it is in the year 1972.
TIMED_TERM_MIN: Final = 1 << 46


def leader_of_term(term: int) -> int:
    """Return the id of the only member that can be the candidate or leader in a term."""
    return term & 0xFFFF


def next_term(term: int, candidate: int) -> int:
    """Return the term in which ``candidate`` starts an election after ``term``."""
    return ((term >> 16) + 1) << 16 | candidate


def is_timed(term: int) -> bool:
    return term >= TIMED_TERM_MIN

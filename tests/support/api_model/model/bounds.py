"""How long callers may wait. The manual states these bounds under "How long calls wait"."""

from tests.support.api_model.model.history import SECOND

# On a healthy cluster, a call ends, a free lock is granted and a change is delivered in this time.
PROMPT_US = SECOND
# A node that does not own a key cannot report its changes, so it ends a long poll after this time.
NON_OWNER_US = SECOND
# The delay that waiters for a lock cause together if they die or are canceled.
GONE_WAITERS_US = 3 * SECOND
# In an outage, the last attempt of ``acquire`` can take this long beyond its timeout.
LAST_ATTEMPT_US = 2 * SECOND
# The time in which a lock is released, also after an attempt whose outcome is unknown.
RELEASE_US = 3 * SECOND
# A waiter that is not the next one looks at a lock this often.
LONG_POLL_US = 5 * SECOND
# The requests that waiting for a lock, holding it briefly and releasing it may cost.
REQUESTS_PER_WAITER = 15

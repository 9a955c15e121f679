"""How long callers may wait. ``docs/operate/availability.md`` states these bounds."""

from tests.support.api_model.model.history import SECOND

# On a healthy cluster, a call ends, a free lock is granted and a change is delivered in this time.
PROMPT_US = SECOND
# A node that does not own a key cannot report its changes, so it ends a long poll after this time.
NON_OWNER_US = SECOND
# The delay that waiters for a lock cause together if they die or are canceled.
GONE_WAITERS_US = 3 * SECOND
# A shorter timeout of ``acquire`` or ``wait`` limits only the wait, and not the requests.
SHORTEST_TIMEOUT_US = 2 * SECOND
# A bulk call sends at least this many different keys together.
KEYS_AT_ONCE = 16
# A listing waits this long for a silent node before it asks the next one.
SILENT_NODE_US = SECOND
# While some node is reachable, a listing requests a page this often before it fails.
PAGE_ATTEMPTS = 5
# A waiter that is not the next one looks at a lock this often.
LONG_POLL_US = 5 * SECOND
# The requests that waiting for a lock, holding it briefly and releasing it may cost.
REQUESTS_PER_WAITER = 15

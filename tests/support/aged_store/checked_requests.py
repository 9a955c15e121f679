"""Gets and writes of one client, checked against "Which reads see which writes" in ``concepts.md``.

Each key has one replica, and the tables have sloppy quorums. While an owner is slow, the other node
therefore takes its writes, while gets and deletes can be refused. Every get that succeeds must have
the latest value.
"""

from tests.support.aged_store.contents import OWNER_SECONDS_MAX, with_owners
from tests.support.waiting import wait_until


class CheckedRequests:
    """``call`` runs a method of the client. ``count_hints`` returns the hints of all nodes."""

    def __init__(self, client, contents, call, count_hints):
        self._client = client
        self._contents = contents
        self._call = call
        self._count_hints = count_hints
        self.fallback_writes = 0

    def get(self, table, key):
        remote = self._client.table(table.name)
        self._check(table, key, with_owners(lambda: self._call(remote.get, str(key))))

    def write(self, table, key, version):
        """Store a version of the key's value, or delete the key if ``version`` is None."""
        remote = self._client.table(table.name)
        if version is None:
            stored = with_owners(lambda: self._call(remote.delete, str(key)))
        else:
            stored = self._call(remote.set, str(key), table.value(key, version))
        self._contents.versions[table.name, key] = version
        if stored.fallbacks_acked:
            self.fallback_writes += 1
            # One right get would not show that the hint has arrived, because a key that is moving
            # has two owners, and the hint may be for the one that does not serve reads yet.
            wait_until(lambda: not self._count_hints(), "hints remain", OWNER_SECONDS_MAX)
            self.get(table, key)

    def _check(self, table, key, found):
        is_right = list(found.values) == [*filter(None, [self._contents.expected(table, key)])]
        assert is_right, (
            f"a get of the key {key} of {table.name} has a wrong result: {len(found.values)} "
            f"values from the members {found.replicas}, {found.may_miss_acknowledged=}"
        )

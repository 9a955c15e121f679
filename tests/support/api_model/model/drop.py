"""The drop of a table: "Calls that overlap the drop can fail or miss records."

Such calls must still return only values that the table can have had. A call that begins after the
drop has ended must raise ``UnknownTable``, unless a concurrent step has created the table again.
"""

from tests.support.api_model.model.history import NEVER, Excuse


class Drop:
    """The calls that create and drop one table. All records of the table share this object."""

    def __init__(self):
        self.creations = []
        self.attempts = []

    @property
    def began(self):
        return self.attempts[0].began if self.attempts else NEVER

    @property
    def ended(self):
        """The time from which every node must know of the drop."""
        return min((call.visible_at for call in self.attempts if call.is_ok), default=NEVER)

    @property
    def later_creations(self):
        """The calls that may have created a new table of the same name."""
        return [call for call in self.creations if call.over_at >= self.began != NEVER]

    @property
    def settled_at(self):
        """The time from which all nodes must agree on whether the table exists."""
        return max([self.ended, *(call.visible_at for call in self.later_creations)])

    def precedes(self, call):
        """Return whether the table certainly did not exist during a call."""
        return self.ended <= call.began and not self.later_creations

    def overlaps(self, call):
        return bool(self.attempts) and self.began <= call.ended and not self.precedes(call)

    def excuses_missing_records(self, read):
        """Return whether a read may miss records, and count the use of the exemption if so."""
        if not self.overlaps(read):
            return False
        self.count_excuse()
        return True

    def count_excuse(self):
        self.attempts[0].use(Excuse.CONCURRENT_DROP)

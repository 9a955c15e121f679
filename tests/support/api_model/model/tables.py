"""A table from its creation until it is dropped: its records, and its default time to live."""

from functools import cache, partial, reduce

from tests.support.api_model.model.atomic import AtomicRecord
from tests.support.api_model.model.drop import Drop
from tests.support.api_model.model.history import NEVER, Call, Expiry, Outcome
from tests.support.api_model.model.records import CounterRecord, ElementRecord, ValueRecord
from tests.support.api_model.model.register import Register, Write

RECORD_TYPES = {
    "siblings": partial(ValueRecord, is_lww=False),
    "lww": partial(ValueRecord, is_lww=True),
    "atomic": AtomicRecord,
    "dynamodb": AtomicRecord,
    "set": partial(ElementRecord, is_map=False),
    "map": partial(ElementRecord, is_map=True),
    "counter": CounterRecord,
}
# Pairs of a key and a sort key. Some keys are prefixes of others.
RECORD_KEYS = (
    ("a", ""),
    ("r", "1"),
    ("ab", ""),
    ("r", ""),
    ("r", "2/é"),
    ("b/é ,", ""),
    ("r", "3"),
    ("12", ""),
)


class TableModel:
    def __init__(self, name, resolution, ttl_us=0, has_quorum=True):
        self.name = name
        self.resolution = resolution
        # Whether r + w > n.
        self.has_quorum = has_quorum
        self.drop = Drop()
        self.records = {key: RECORD_TYPES[resolution](drop=self.drop) for key in RECORD_KEYS}
        # Whether any value may have been given a time to live.
        self.may_have_lifetimes = False
        self._first_ttl_us = ttl_us
        self._default_ttl = Register(is_lww=True)
        self.set_default_ttl(Call(0, 0, Outcome.OK, True, True, 0, 0), ttl_us)

    def set_default_ttl(self, call, ttl_us):
        self.may_have_lifetimes |= ttl_us > 0
        self._default_ttl.writes.append(Write(call, ttl_us))

    @property
    def has_changed_settings(self):
        return len(self._default_ttl.writes) > 1

    def default_ttls(self, call):
        """Return the default times to live that a call may meet. 0 stands for none."""
        ttls = {write.value for write in self._default_ttl.candidates(call)}
        return ttls | {self._first_ttl_us} if self.drop.later_creations else ttls

    @property
    def is_dropped(self):
        """Whether the table's drop has begun."""
        return bool(self.drop.attempts)

    def expiry(self, call, ttl_us):
        """Return a function for the expiry of a value that is written with this time to live."""
        self.may_have_lifetimes |= 0 < ttl_us < NEVER

        @cache
        def bounds(ended):
            return Expiry.after(call, [ttl_us] if ttl_us else self.default_ttls(call))

        return lambda: bounds(call.ended if call.ended < NEVER else -len(self._default_ttl.writes))

    def expiry_after_update(self, call, old, ttl_us, keep_ttl):
        """``old`` is None without a value. By default, an update follows the rule of ``add``."""
        requested = self.expiry(call, ttl_us)
        if old is None or keep_ttl is False:
            return requested()
        return old if keep_ttl else self.expiry_after_add(call, old, ttl_us)

    def expiry_after_add(self, call, old, ttl_us):
        """An ``add`` keeps the number's expiry, unless it or the table has a time to live."""
        lifetimes = [ttl_us] if ttl_us else self.default_ttls(call)
        bounds = [Expiry.after(call, [ttl]) if ttl or old is None else old for ttl in lifetimes]
        return reduce(Expiry.either, bounds)

    def element_rule(self, call, ttl_us, is_touch=False, extend_only=False):
        """Return how a change of a set or map sets its expiry; see ``ElementRecord.change``."""
        requested = self.expiry(call, ttl_us)

        def rule(old):
            if old is None or is_touch or (ttl_us and not extend_only):
                return requested()
            lifetimes = [ttl_us] if ttl_us else self.default_ttls(call)
            bounds = [old.later(Expiry.after(call, [ttl])) if ttl else old for ttl in lifetimes]
            return reduce(Expiry.either, bounds)

        return rule

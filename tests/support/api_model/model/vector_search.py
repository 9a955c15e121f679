"""A plain reference for SearchVectors: it scores every item, and sorts.

Items may be written during a search, so each has a set of *possible states*, in which None stands
for a missing item. A result is right if one state of each item explains it. For a table with a
single caller, each set has one element.
"""

from math import dist, hypot, inf, isclose
from typing import NamedTuple

from tests.support.api_model.model.history import NEVER, SECOND, Call, Mismatch, Outcome
from tests.support.api_model.model.items import only, typed_item

ATTRIBUTE = "vector"
GRACE_US = 5 * SECOND
TOLERANCE = 1e-6  # Scores have the precision of 32-bit floats.


class VectorIndex(NamedTuple):
    name: str
    distance: str
    dimensions: int
    key: str | None  # The HASH attribute.
    filters: tuple[str, ...]
    projection: str
    included: tuple[str, ...] = ()

    def definition(self):
        roles = dict.fromkeys(self.filters, "INLINE_FILTER") | (
            {self.key: "HASH"} if self.key else {}
        )
        schema = [{"AttributeName": n, "SearchSchemaElementType": r} for n, r in roles.items()]
        included = {"NonKeyAttributes": list(self.included)} if self.included else {}
        return {
            "IndexName": self.name,
            "VectorAttribute": {"AttributeName": ATTRIBUTE},
            "Projection": {"ProjectionType": self.projection, **included},
            "Dimensions": self.dimensions,
            "DistanceFunction": self.distance,
        } | ({"SearchSchema": schema} if schema else {})

    @property
    def schema(self):
        return [name for name in (self.key, *self.filters) if name]

    def attributes_of(self, item):
        """Return the names of an item's attributes that a search returns by default."""
        names = item if self.projection == "ALL" else ["id", *self.schema, *self.included]
        return [name for name in names if name != ATTRIBUTE]


class Search(NamedTuple):
    index: VectorIndex
    vector: list
    count: int
    equal_to: dict  # The value that each of these attributes must have.
    attributes: tuple[str, ...] | None = None

    def request(self, table):
        request = {
            "TableName": table,
            "IndexName": self.index.name,
            "SearchVector": typed_item({"": self.vector})[""]["L"],
            "TopK": self.count,
        }
        if names := {f"#{name}": name for name in (*self.equal_to, *(self.attributes or ()))}:
            request["ExpressionAttributeNames"] = names
        if self.attributes:
            request["ProjectionExpression"] = ", ".join(f"#{name}" for name in self.attributes)
        if self.equal_to:
            tests = [f"#{name} = :{name}" for name in self.equal_to]
            values = {f":{name}": value for name, value in self.equal_to.items()}
            request["SearchConditionExpression"] = " AND ".join(tests)
            request["ExpressionAttributeValues"] = typed_item(values)
        return request

    def rank(self, item):
        """Return a number that is lower for nearer items, and infinite for those not searched."""
        if item is None or len(item.get(ATTRIBUTE, ())) != self.index.dimensions:
            return inf
        if any(item.get(name) != value for name, value in self.equal_to.items()):
            return inf
        one, other = (list(map(float, vector)) for vector in (item[ATTRIBUTE], self.vector))
        product, lengths = sum(map(float.__mul__, one, other)), hypot(*one) * hypot(*other)
        return {
            "COSINE": 1 - product / lengths if lengths else 1,
            "DOT_PRODUCT": -product,
            "EUCLIDEAN": dist(one, other),
        }[self.index.distance]

    def check(self, results, states):
        """Raise ``Mismatch`` unless the possible ``states`` of the items, by id, allow a result."""
        sign = -1 if self.index.distance == "DOT_PRODUCT" else 1
        ranks = {one["Item"].get("id", {}).get("S"): sign * one["Score"] for one in results}
        if not len(results) == len(ranks) <= self.count:
            self._fail("too many results, or an item twice", results, states)
        if list(ranks.values()) != sorted(ranks.values()):
            self._fail("the results are out of order", results, states)
        for (key, rank), result in zip(ranks.items(), results, strict=True):
            if not any(self._explains(one, rank, result["Item"]) for one in states.get(key, ())):
                self._fail(f"item {key} has no such state", results, states)
        worst = max(ranks.values()) if len(ranks) == self.count else inf
        for key in sorted(states.keys() - ranks.keys()):
            rank = max(map(self.rank, states[key]))
            if rank < worst and not _is_close(rank, worst):
                self._fail(f"item {key} is missing", results, states)

    def _explains(self, item, rank, returned):
        return _is_close(self.rank(item), rank) and returned == typed_item(
            only(item, self.attributes or self.index.attributes_of(item))
        )

    def _fail(self, problem, results, states):
        raise Mismatch(f"wrong response: {problem}, in {self}: {results}, with the items {states}")


def _is_close(one, other):
    return isclose(one, other, rel_tol=TOLERANCE, abs_tol=TOLERANCE)


class Version(NamedTuple):
    """A write of an item. ``item`` is None for a delete."""

    call: Call
    item: dict | None
    expires_at: int = NEVER

    @property
    def expired_by(self):
        """An item that is written after its expiry time stays readable for a few seconds."""
        is_in_time = self.call.over_at < self.expires_at
        return self.expires_at if is_in_time else self.call.over_at + GRACE_US


def possible_states(versions, read):
    """Return the states that an item can have had during the call ``read``."""
    done = [v.call for v in versions if v.call.outcome is Outcome.OK and v.call.ended < read.began]
    last_began = max((call.began for call in done), default=-1)
    states = [] if done else [None]
    for version in versions:
        if read.may_see(version.call) and version.call.over_at >= last_began:
            states += [version.item] * (read.began <= version.expired_by)
            states += [None] * (version.expires_at <= read.ended)
    return states

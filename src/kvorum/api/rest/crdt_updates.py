"""``POST /tables/NAME/keys/KEY``: updates elements of a set or map, or adds to a number."""

from typing import Any, Final

import msgspec
from msgspec import UNSET, UnsetType

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.headers import require_json
from kvorum.api.rest.keys import JSON_TYPE, KeyPut
from kvorum.api.rest.request_schemas import decode_body
from kvorum.api.rest.url_parsing import RequestHead
from kvorum.base.overrides import override
from kvorum.client.api.crdt_types import EXACT_JSON, map_change, set_change
from kvorum.errors import KvorumError
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import EXACT_LIFETIME, REMOVE_EQUAL_JSON, with_option
from kvorum.model.records.element_json import as_set_element, parse_element


class Change(msgspec.Struct, forbid_unknown_fields=True):
    """An update of a set, map, counter or atomic number.

    A set accepts `add` and `remove` with lists of elements. A map accepts `set` with fields, and
    `remove` with a list of field names. A counter accepts `add` with an integer. A key of an atomic
    table accepts `add` with any number, and the bounds `at_least` and `at_most` for the sum.
    """

    set: dict[str, msgspec.Raw] = {}
    # Elements to add to a set, or the amount to add to a number.
    add: list[msgspec.Raw] | int | float = []
    remove: list[msgspec.Raw] = []
    at_least: int | float | UnsetType = UNSET
    at_most: int | float | UnsetType = UNSET


_change = msgspec.json.Decoder(Change)
_raw_fields = msgspec.json.Decoder(dict[str, msgspec.Raw])
USAGE_BY_RESOLUTION: Final = {
    Resolution.SET: 'a set takes {"add": [ELEMENT, ...], "remove": [ELEMENT, ...]}',
    Resolution.MAP: 'a map takes {"set": {NAME: VALUE, ...}, "remove": [NAME, ...]}',
    Resolution.COUNTER: 'a counter takes {"add": INTEGER}',
    Resolution.ATOMIC: 'an atomic table takes {"add": NUMBER}, and optionally at_least and at_most',
}

EMPTY_UPDATE: Final = "the update is empty; specify an element, or use PATCH to set only the expiry"


class KeyChange(KeyPut):
    """A request that updates a set, map, counter or atomic number."""

    __slots__ = ()

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        require_json(head.headers)

    @override
    def begin(self) -> None:
        """Convert the JSON body to the native encoding of an update, and send the put."""
        table = self.api.table_named(self._head.table.decode("latin-1"))
        resolution = table.resolution if table else Resolution.SET
        # For a table of any other type, the node rejects the update with a message that is more
        # helpful than a parse error.
        if resolution is Resolution.ATOMIC:
            self.body, self._content_type = encode_change(self.body, resolution), JSON_TYPE
        elif resolution >= Resolution.SET:
            self.body = encode_change(self.body, resolution)
            if self.options.ttl and resolution is not Resolution.COUNTER:
                self.body = with_option(self.body, EXACT_LIFETIME)
        super().begin()


def encode_change(body: bytes, resolution: Resolution) -> bytes:
    """Encode the update in a JSON body. Raises ``HttpProblem`` if it is invalid.

    Values are encoded as Python clients encode them, so that whitespace and escape sequences do not
    make an element different. Only the numbers in a map keep their text.
    """
    usage = USAGE_BY_RESOLUTION[resolution]
    try:
        change = decode_body(_change, body)
    except HttpProblem as problem:
        raise HttpProblem("bad_body", f"{usage}: {problem.detail}") from None
    if resolution is Resolution.ATOMIC:
        if change.set or change.remove or isinstance(change.add, list):
            raise HttpProblem("bad_body", usage)
        # Pass on the text of the numbers, which may have more digits than a float.
        texts = decode_body(_raw_fields, body)
        return b" ".join(bytes(texts.get(name, b"")) for name in ("add", "at_least", "at_most"))
    if change.at_least is not UNSET or change.at_most is not UNSET:
        raise HttpProblem("bad_body", f"{usage}; bounds need an atomic table")
    if resolution is Resolution.COUNTER:
        if change.set or change.remove or not isinstance(change.add, int):
            raise HttpProblem("bad_body", usage)
        return b"%d" % change.add
    is_map = resolution is Resolution.MAP
    if not isinstance(change.add, list) or (change.add if is_map else change.set):
        raise HttpProblem("bad_body", usage)
    try:
        remove: list[Any] = [_parsed(element) for element in change.remove]
        if is_map:
            fields = {name: _parsed(value) for name, value in change.set.items()}
            encoded = map_change(EXACT_JSON, fields, remove)
        else:
            elements = [as_set_element(_parsed(element)) for element in change.add]
            encoded = set_change(EXACT_JSON, elements, remove)
            if remove:
                encoded = with_option(encoded, REMOVE_EQUAL_JSON)
    except (KvorumError, ValueError) as error:
        raise HttpProblem("bad_body", str(error)) from None
    if not encoded:
        raise HttpProblem("bad_body", EMPTY_UPDATE)
    return encoded


def _parsed(element: msgspec.Raw) -> Any:
    return parse_element(bytes(element).decode())

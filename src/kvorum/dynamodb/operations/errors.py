"""Errors of the DynamoDB API. Names and texts match AWS's, because applications depend on them."""

from typing import Any, Final

from kvorum.base.overrides import override

CONFLICT: Final = "TransactionConflictException"
THROTTLED: Final = "ThrottlingException"
CAPACITY_EXCEEDED: Final = "ProvisionedThroughputExceededException"
RESOURCE_NOT_FOUND: Final = "ResourceNotFoundException"
_CORAL: Final = "com.amazon.coral."
_PREFIXES: Final = {
    "ValidationException": _CORAL + "validate#",
    "ThrottlingException": _CORAL + "availability#",
} | {
    f"{name}Exception": _CORAL + "service#"
    for name in (
        "Serialization", "UnknownOperation", "AccessDenied", "MissingAuthenticationToken",
        "IncompleteSignature", "InvalidSignature", "UnrecognizedClient",
    )
}  # fmt: skip
_DEFAULT_PREFIX: Final = "com.amazonaws.dynamodb.v20120810#"
# The short error code is normally the exception's name without the suffix "Exception". These
# exceptions have a different code (see ``Failure.code``).
_CODES: Final = {"ValidationException": "ValidationError", "ThrottlingException": "ThrottlingError"}
INVALID_PARAMETER: Final = "One or more parameter values were invalid: "
# The bodies of these errors have the key "Message" instead of "message".
_CAPITALIZED: Final = ("TransactionCanceledException", "SerializationException")
_STATUSES: Final = {"InternalServerError": 500, "ServiceUnavailable": 503}


class Failure(Exception):
    """An error that the API returns to the client.

    ``fields`` are additional members of the response body, for example the item that failed a
    condition.
    """

    is_malformed = False
    # For the refusal of a leader function: whether it holds for every attempt of the put, and
    # whether an attempt that got no response may still be applied.
    is_final = False
    is_in_doubt = False

    def __init__(self, name: str, message: str, **fields: Any) -> None:
        super().__init__(name, message)
        self.name = name
        self.message = message
        self.fields = fields

    @override
    def __str__(self) -> str:
        return f"{self.name}: {self.message}"

    @property
    def status(self) -> int:
        """The HTTP status of the response. SDKs retry if it is 500 or higher."""
        return _STATUSES.get(self.name, 400)

    @property
    def outcome(self) -> str:
        """The value of the metric label ``outcome`` for a request that ends with this failure."""
        return "server_error" if self.status >= 500 else "client_error"

    @property
    def code(self) -> str:
        """The short error code, used in responses that list several failures."""
        return _CODES.get(self.name, self.name.removesuffix("Exception"))

    def summary(self) -> dict[str, Any]:
        """Return the error as one of several failures in a response."""
        item = {"Item": self.fields["Item"]} if "Item" in self.fields else {}
        return {"Code": self.code, "Message": self.message, **item}

    def document(self) -> dict[str, Any]:
        """Return the JSON body of the error response."""
        message_key = "Message" if self.name in _CAPITALIZED else "message"
        kind = _PREFIXES.get(self.name, _DEFAULT_PREFIX) + self.name
        message_field = {message_key: self.message} if self.message else {}
        return {"__type": kind, **message_field, **self.fields}


class RateLimited(Failure):
    """A rate limit of a table or a user has refused a request to the node."""


class DeadlineMissed(Failure):
    """A write was refused, because it reached a node after its deadline."""


class AmbiguousType(Failure):
    """An attribute value has no type, or more than one."""


class EmptyKeyValue(Failure):
    """A key attribute of a table or an index has an empty value."""


def invalid(message: str, kind: type[Failure] = Failure) -> Failure:
    """Return a ValidationException, the error for almost all invalid requests."""
    return kind("ValidationException", message)


def invalid_parameter(message: str) -> Failure:
    return invalid(f"{INVALID_PARAMETER}{message}")


def malformed(message: str) -> Failure:
    """Return a ValidationException for a request that is invalid regardless of its table.

    PutItem, UpdateItem and DeleteItem word such errors differently (see ``with_error_count``).
    """
    failure = invalid(message)
    failure.is_malformed = True
    return failure


def with_error_count(failure: Failure) -> Failure:
    """Return a failure in the form in which PutItem, UpdateItem and DeleteItem report it.

    For a malformed request, AWS starts the message with the number of validation errors. It then
    states only what is wrong with the value, and omits where the value occurs.
    """
    if not failure.is_malformed:
        return failure
    cause = failure.__cause__ if isinstance(failure.__cause__, Failure) else failure
    return invalid(f"1 validation error detected: {cause.message}")


def condition_failed(item: dict[str, Any] | None = None) -> Failure:
    """Return the error for a write whose condition is false, including ``item`` if given."""
    fields = {"Item": item} if item else {}
    return Failure("ConditionalCheckFailedException", "The conditional request failed", **fields)

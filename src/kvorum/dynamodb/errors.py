"""How the API refuses requests: with the names and texts of the service, which programs read."""

from typing import Any, Final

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
_OTHERS: Final = "com.amazonaws.dynamodb.v20120810#"
# Names that lists of failures tell in another way than by leaving out "Exception".
_CODES: Final = {"ValidationException": "ValidationError", "ThrottlingException": "ThrottlingError"}
INVALID_PARAMETER: Final = "One or more parameter values were invalid: "
# Their answers have "Message" where others have "message".
_CAPITALIZED: Final = ("TransactionCanceledException", "SerializationException")
_STATUSES: Final = {"InternalServerError": 500, "ServiceUnavailable": 503}


class Failure(Exception):
    """A request that the API refuses, or cannot carry out.

    ``fields`` are further members of the answer, such as the item that a condition has met.
    """

    is_malformed = False

    def __init__(self, name: str, message: str, **fields: Any) -> None:
        super().__init__(name, message)
        self.name = name
        self.message = message
        self.fields = fields

    def __str__(self) -> str:
        return f"{self.name}: {self.message}"

    @property
    def status(self) -> int:
        """The HTTP status of the answer. Clients try again from 500 on."""
        return _STATUSES.get(self.name, 400)

    @property
    def outcome(self) -> str:
        """The value of the metric label ``outcome`` for a request that fails like this."""
        return "server_error" if self.status >= 500 else "client_error"

    @property
    def code(self) -> str:
        """The name of the failure where several are told in one answer."""
        return _CODES.get(self.name, self.name.removesuffix("Exception"))

    def document(self) -> dict[str, Any]:
        """Return the body of the answer."""
        is_capital = self.name in _CAPITALIZED or "Item" in self.fields
        text = "Message" if is_capital else "message"
        kind = _PREFIXES.get(self.name, _OTHERS) + self.name
        told = {text: self.message} if self.message else {}
        return {"__type": kind, **told, **self.fields}


def invalid(message: str) -> Failure:
    """Return the failure of nearly all requests that are wrong by themselves."""
    return Failure("ValidationException", message)


def invalid_parameter(message: str) -> Failure:
    return invalid(f"{INVALID_PARAMETER}{message}")


def malformed(message: str) -> Failure:
    """Return the failure of a request that would be wrong for any table: see ``counted``."""
    failure = invalid(message)
    failure.is_malformed = True
    return failure


def counted(failure: Failure) -> Failure:
    """Return a failure as writes of single items tell it: they count what is malformed.

    They tell what is wrong with a value alone, and not where the value stands.
    """
    if not failure.is_malformed:
        return failure
    told = failure.__cause__ if isinstance(failure.__cause__, Failure) else failure
    return invalid(f"1 validation error detected: {told.message}")


def condition_failed(item: dict[str, Any] | None = None) -> Failure:
    """Return the failure of a write whose condition does not hold, with the item if asked for."""
    fields = {"Item": item} if item else {}
    return Failure("ConditionalCheckFailedException", "The conditional request failed", **fields)

"""The rules with which a test selects calls and says what goes wrong with them."""

from collections.abc import Collection
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from kvorum.dynamodb.emulator.item_calls import BATCHES
from kvorum.dynamodb.operations.errors import invalid

# A longer delay would make a write too old for the node, which rejects it after a minute.
DELAY_MS_MAX: Final = 50_000
CANCELED: Final = "TransactionCanceledException"
ERRORS: Final = (
    "AccessDeniedException", "BackupInUseException", "BackupNotFoundException",
    "ConditionalCheckFailedException", "ContinuousBackupsUnavailableException",
    "DuplicateItemException", "ExpiredIteratorException", "ExpiredTokenException",
    "IdempotentParameterMismatchException", "InternalServerError",
    "ItemCollectionSizeLimitExceededException", "LimitExceededException",
    "PolicyNotFoundException", "ProvisionedThroughputExceededException",
    "ReplicatedWriteConflictException", "RequestLimitExceeded", "ResourceInUseException",
    "ResourceNotFoundException", "ServiceUnavailable", "TableAlreadyExistsException",
    "TableInUseException", "TableNotFoundException", "ThrottlingException", CANCELED,
    "TransactionConflictException", "TransactionInProgressException",
    "TrimmedDataAccessException", "UnrecognizedClientException", "ValidationException",
)  # fmt: skip
REASONS: Final = (
    "ConditionalCheckFailed", "ItemCollectionSizeLimitExceeded", "ProvisionedThroughputExceeded",
    "ThrottlingError", "TransactionConflict", "ValidationError",
)  # fmt: skip
Count = Annotated[int, Meta(ge=0)]
Positive = Annotated[int, Meta(ge=1)]


class FaultRule(msgspec.Struct, forbid_unknown_fields=True):
    """A rule as it is sent over HTTP. A *call* is a request together with the SDK's retries."""

    operation: str | list[str] = []  # Empty for all operations.
    table: str = ""  # Empty for all tables.
    skip: Count = 0  # The number of matching calls that pass before the first is affected.
    count: Positive | None = 1  # The number of calls to affect, or None for all.
    # The number of attempts of each call to affect. None stands for all, so that the SDK gives up,
    # except that a call is ``applied`` only in its first attempt.
    attempts: Positive | None = None
    error: str = ""
    reason: str = ""  # The code of the cancellation reason, if the error cancels a transaction.
    delay_ms: Annotated[int, Meta(ge=0, le=DELAY_MS_MAX)] = 0
    unprocessed: Count = 0
    applied: bool = False  # Whether the operation runs before the call fails.
    # The numbers of calls that the rule has matched and affected so far.
    matched: Count = 0
    affected: Count = 0


def checked_rule(rule: FaultRule, operations: Collection[str]) -> FaultRule:
    """Return a rule with exact names and its defaults. Raises ``Failure`` if it is invalid."""
    named = [rule.operation] if isinstance(rule.operation, str) else rule.operation
    rule.operation = [_exact(name, operations, "operation") for name in named if name]
    if rule.applied:
        rule.error, rule.attempts = rule.error or "InternalServerError", rule.attempts or 1
    if rule.reason:
        rule.error, rule.reason = rule.error or CANCELED, _exact(rule.reason, REASONS, "reason")
    if rule.error:
        rule.error = _exact(rule.error, ERRORS, "error")
    if rule.error == CANCELED:
        rule.reason = rule.reason or "TransactionConflict"
        _confine(rule, ("TransactGetItems", "TransactWriteItems", "ExecuteTransaction"), CANCELED)
    elif rule.reason:
        raise invalid(f"Only {CANCELED} has a reason")
    if rule.unprocessed:
        if rule.error:
            raise invalid("A rule can either leave items unprocessed or fail calls, but not both")
        _confine(rule, BATCHES, "unprocessed")
    if not (rule.error or rule.delay_ms or rule.unprocessed):
        raise invalid("The rule has no effect. Set error, delay_ms, unprocessed or applied")
    return rule


def _confine(rule: FaultRule, operations: tuple[str, ...], effect: str) -> None:
    if not {*rule.operation} <= {*operations}:
        raise invalid(f"{effect} is possible only in {', '.join(operations)}")
    rule.operation = rule.operation or [*operations]


def _exact(name: str, known: Collection[str], kind: str) -> str:
    """Return a known name, which may be given in any case, like ``put_item``, or without suffix."""
    given = name.replace("_", "").lower()
    for candidate in known:
        if candidate.lower() in (given, f"{given}exception"):
            return candidate
    raise invalid(f"There is no {kind} {name!r}. Use one of {', '.join(sorted(known))}")

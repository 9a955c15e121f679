"""Calls an AWS Lambda handler with the event that Lambda builds from a DynamoDB stream."""

import json
import os
import sys
import time
import uuid
from abc import ABC, abstractmethod
from base64 import b64encode
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final

from kvorum.base.overrides import override
from kvorum.base.variables import variable
from kvorum.errors import BadRequest, UndecodableValue
from kvorum.triggers.event import Event
from kvorum.triggers.sources.source import Source
from kvorum.triggers.targets.event_filter import Predicate
from kvorum.triggers.targets.function import Handler
from kvorum.triggers.targets.target import PartialFailure, Rejected, Target

ACCOUNT: Final = "000000000000"
EXPIRY_IDENTITY: Final = {"type": "Service", "principalId": "dynamodb.amazonaws.com"}


def _region() -> str:
    return variable("AWS_REGION", "AWS_DEFAULT_REGION") or "us-east-1"


def runtime_variables(name: str) -> dict[str, str]:
    """Return the environment variables with which Lambda describes a function."""
    context = LambdaContext(name, 0)
    return {
        "AWS_LAMBDA_FUNCTION_NAME": name,
        "AWS_LAMBDA_FUNCTION_VERSION": context.function_version,
        "AWS_LAMBDA_FUNCTION_MEMORY_SIZE": context.memory_limit_in_mb,
        "AWS_LAMBDA_LOG_GROUP_NAME": context.log_group_name,
        "AWS_LAMBDA_LOG_STREAM_NAME": context.log_stream_name,
        "AWS_REGION": _region(),
        "LAMBDA_TASK_ROOT": os.getcwd(),
    }


class CognitoIdentity:
    """The caller's identity, which is empty for an event from a stream."""

    cognito_identity_id = None
    cognito_identity_pool_id = None


class LambdaContext:
    """The second argument of a handler, with the attributes that AWS documents for Python."""

    function_version = "$LATEST"
    memory_limit_in_mb = "128"  # Nothing enforces this. The Lambda runtime also passes a string.
    identity = CognitoIdentity()
    client_context = None
    tenant_id = None

    def __init__(self, name: str, timeout_seconds: float) -> None:
        self.function_name = name
        self.invoked_function_arn = f"arn:aws:lambda:{_region()}:{ACCOUNT}:function:{name}"
        self.aws_request_id = str(uuid.uuid4())
        self.log_group_name = f"/aws/lambda/{name}"
        self.log_stream_name = str(os.getpid())
        self._deadline = time.monotonic() + timeout_seconds

    def get_remaining_time_in_millis(self) -> int:
        return max(0, int((self._deadline - time.monotonic()) * 1000))

    def log(self, message: object) -> None:
        sys.stdout.write(str(message))
        sys.stdout.flush()


class LambdaFunction(ABC):
    """The code that receives Lambda events. ``lambda_invoke.py`` calls it in another process."""

    @abstractmethod
    def invoke(self, event: dict[str, Any]) -> object:
        """Return the handler's result. Raises as ``Target.deliver`` does."""

    def close(self) -> None:
        """Release the function's resources."""


class PythonFunction(LambdaFunction):
    """Calls ``handler(event, context)`` in this process."""

    def __init__(self, handler: Callable[..., object], name: str, timeout_seconds: float) -> None:
        self._handler = Handler(handler)
        self._name = name
        self._timeout_seconds = timeout_seconds

    @override
    def invoke(self, event: dict[str, Any]) -> object:
        return self._handler(event, LambdaContext(self._name, self._timeout_seconds))

    @override
    def close(self) -> None:
        self._handler.close()


class LambdaTarget(Target):
    """Invokes a function with ``{"Records": [...]}``, and honors ``batchItemFailures``."""

    def __init__(
        self, function: LambdaFunction, source: Source, filters: Sequence[Predicate]
    ) -> None:
        if source.has_siblings:
            raise BadRequest(
                "the 'lambda' format cannot express the siblings (concurrent values of one key) "
                f"that the table {source.table} can have; use a plain function or a webhook"
            )
        self._function = function
        self._source = source
        self._filters = filters

    @override
    def wants(self, event: Event) -> bool:
        if not self._filters:
            return True
        try:
            record = self._record_of(event)
        except (UndecodableValue, TypeError):
            return True  # The delivery fails in the same way, which leads to a dead letter.
        return any(matches(record) for matches in self._filters)

    @override
    def deliver(self, events: Sequence[Event]) -> None:
        records = [self._record_of(event) for event in events]
        for event, record in zip(events, records, strict=True):
            if not event.stream_record:
                _check_key_attributes(record["dynamodb"])
        numbers = [record["dynamodb"]["SequenceNumber"] for record in records]
        _raise_failures(self._function.invoke({"Records": records}), numbers)

    def _record_of(self, event: Event) -> dict[str, Any]:
        if not event.stream_record:
            return self._native_record_of(event)
        # The node does not know which AWS region the handler is configured for.
        record: dict[str, Any] = json.loads(event.stream_record)
        arn = record["eventSourceARN"].split(":")
        arn[3] = _region()
        return record | {"awsRegion": _region(), "eventSourceARN": ":".join(arn)}

    def _native_record_of(self, event: Event) -> dict[str, Any]:
        """Build a stream record for a change of a native table."""
        keys = {"key": _key_attribute(event.key)}
        if event.sort_key:
            keys["sort_key"] = _key_attribute(event.sort_key)
        change: dict[str, Any] = {
            "ApproximateCreationDateTime": int(time.time()),  # An event has no time of its own.
            "Keys": keys,
            # Different keys can have the same index, but a handler reports failures by this number.
            "SequenceNumber": f"{int(event.index):020}{int(event.id, 16):020}",
            "SizeBytes": len(event.key) + len(event.sort_key) + sum(map(len, event.values)),
            "StreamViewType": "NEW_IMAGE",
        }
        decoded = self._source.change_of(event)
        if not event.deleted:
            change["NewImage"] = keys | _image(decoded.value)
        if event.old_value is not None:
            change["OldImage"] = keys | _image(decoded.old_value)
        table_arn = f"arn:aws:dynamodb:{_region()}:{ACCOUNT}:table/{self._source.table}"
        record = {
            "eventID": event.id,
            "eventName": "REMOVE" if event.deleted else "INSERT" if event.is_new else "MODIFY",
            "eventVersion": "1.1",
            "eventSource": "aws:dynamodb",
            "eventSourceARN": f"{table_arn}/stream/{self._source.name}",
            "awsRegion": _region(),
            "dynamodb": change,
        }
        return record | ({"userIdentity": dict(EXPIRY_IDENTITY)} if event.expired else {})

    @override
    def close(self) -> None:
        self._function.close()


def _check_key_attributes(change: dict[str, Any]) -> None:
    """Raise ``Rejected`` if an image cannot hold both the record's key and the value's fields."""
    for image in filter(None, (change.get("NewImage"), change.get("OldImage"))):
        for name, attribute in change["Keys"].items():
            if image[name] != attribute:
                raise Rejected(
                    f"the value has a field {name!r} that differs from the record's {name}, and "
                    "the 'lambda' format has only one attribute for both. Rename the field, or use "
                    "a plain function or a webhook"
                )


def _raise_failures(response: object, numbers: list[str]) -> None:
    """Interpret a handler's response as Lambda does with ``ReportBatchItemFailures``.

    All records from the first failed one on are retried, because a handler may stop at its first
    failure. A malformed list of failures fails the whole batch.
    """
    failures = response.get("batchItemFailures") if isinstance(response, dict) else None
    if not failures:
        return
    try:
        first = min(numbers.index(failure["itemIdentifier"]) for failure in failures)
    except (KeyError, TypeError, ValueError):
        raise Rejected(
            "each entry of batchItemFailures must have an itemIdentifier that is the "
            f"SequenceNumber of a record, but the handler returned {failures!r:.200}"
        ) from None
    raise PartialFailure("the handler reported the record in batchItemFailures", first)


def _key_attribute(key: bytes) -> dict[str, Any]:
    try:
        return {"S": key.decode()}
    except UnicodeDecodeError:
        return _attribute(key)


def _image(value: object) -> dict[str, Any]:
    fields = value if isinstance(value, dict) else {"value": value}
    return {str(name): _attribute(field) for name, field in fields.items()}


def _attribute(value: object) -> dict[str, Any]:
    """Convert a decoded value to DynamoDB JSON."""
    match value:
        case None:
            return {"NULL": True}
        case bool():
            return {"BOOL": value}
        case int() | float() | Decimal():
            return {"N": str(value)}
        case str():
            return {"S": value}
        case bytes():
            return {"B": b64encode(value).decode()}
        case dict():
            return {"M": _image(value)}
        case list() | tuple() | set() | frozenset():
            return {"L": [_attribute(element) for element in value]}
    raise TypeError(f"a {type(value).__name__} cannot be converted to a DynamoDB attribute")

"""Operations on table tags, which infrastructure tools set and read."""

import re
from collections.abc import Callable
from typing import Final

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure, invalid
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.catalog import TableRecord
from kvorum.dynamodb.operations.tables.control_plane import change, with_tags
from kvorum.model.users import AccessLevel

_ARN: Final = re.compile(r"arn:aws[a-z-]*:dynamodb:[a-z0-9-]+:[0-9]+:table/([A-Za-z0-9_.-]{3,255})")


def table_name_in_arn(arn: str) -> str:
    """Return the table name in an ARN. Raises ``Failure`` if it is not a table ARN."""
    match = _ARN.fullmatch(arn)
    if match is None:
        raise invalid(f"Invalid TableArn: Invalid ResourceArn provided as input {arn}")
    return match[1]


def _missing(arn: str) -> Failure:
    text = f"Requested resource not found: ResourcArn: {arn} not found"
    return Failure("ResourceNotFoundException", text)


def _change_tags(
    call: ApiCall, arn: str, edit_tags: Callable[[dict[str, str]], dict[str, str]]
) -> Steps[bytes]:
    def changed(record: TableRecord) -> TableRecord:
        return msgspec.structs.replace(record, tags=edit_tags(record.tags))

    try:
        yield from change(call, table_name_in_arn(arn), changed)
    except Failure as failure:
        if failure.name == "ResourceNotFoundException":
            raise _missing(arn) from None
        raise
    return b""


def tag_resource(call: ApiCall) -> Steps[bytes]:
    """TagResource: add tags to a table, or replace their values."""
    request = decode(request_types.TagResource, call.body)
    if not request.tags:
        raise invalid("Atleast one Tag needs to be provided as Input.")

    def edit_tags(tags: dict[str, str]) -> dict[str, str]:
        return with_tags(tags, request.tags)

    return (yield from _change_tags(call, request.resource_arn, edit_tags))


def untag_resource(call: ApiCall) -> Steps[bytes]:
    """UntagResource: remove tags from a table."""
    request = decode(request_types.UntagResource, call.body)
    if not request.tag_keys:
        raise invalid("Atleast one Tag Key needs to be provided as Input.")

    def edit_tags(tags: dict[str, str]) -> dict[str, str]:
        return {key: value for key, value in tags.items() if key not in request.tag_keys}

    return (yield from _change_tags(call, request.resource_arn, edit_tags))


def list_tags_of_resource(call: ApiCall) -> Steps[bytes]:
    """ListTagsOfResource: return all tags of a table."""
    request = decode(request_types.ListTagsOfResource, call.body)
    _, record = yield from call.api.catalog.read(
        call, table_name_in_arn(request.resource_arn), AccessLevel.READ
    )
    if record is None:
        raise _missing(request.resource_arn)
    return encode({"Tags": [{"Key": key, "Value": value} for key, value in record.tags.items()]})

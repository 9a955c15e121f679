"""Deliberate mistakes in the meaning of DynamoDB requests, which the API model must catch."""

from msgspec.structs import replace

from kvorum.dynamodb.items import operations
from kvorum.dynamodb.schema.request_types import DeleteItem


def delete_item_ignores_its_condition(patch):
    write_of = operations.write_of

    def without_condition(table, request, expressions=None):
        if isinstance(request, DeleteItem):
            request = replace(
                request, condition_expression=None, expected=None, conditional_operator=None
            )
        return write_of(table, request, expressions)

    patch.setattr(operations, "write_of", without_condition)

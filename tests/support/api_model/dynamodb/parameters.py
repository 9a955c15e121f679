"""The parameters of the supported DynamoDB requests, named like ``Scan.ScanFilter``.

The list has the members of botocore's service model that kvorum's request types declare or refuse.
A new release of botocore therefore cannot make a test fail, but a new request type can.
"""

import re
from functools import cache

import botocore.session
from msgspec import inspect

from kvorum.dynamodb.operations import routes
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.tables.control_plane import UNSUPPORTED_PARAMETERS

SERVICES = {
    "dynamodb": (routes.OPERATIONS.keys() - routes.unsupported.OPERATIONS, request_types),
    "dynamodbstreams": (routes.consumer_calls.OPERATIONS, routes.consumer_calls),
}


@cache
def input_shapes():
    """Return botocore's shape of each supported request, and kvorum's type for it."""
    session, shapes = botocore.session.get_session(), {}
    for service, (operations, module) in SERVICES.items():
        model = session.get_service_model(service)
        for name in sorted(map(bytes.decode, operations)):
            kind = getattr(module, name, request_types.NamedTable)
            shapes[name] = model.operation_model(name).input_shape, inspect.type_info(kind)
    return shapes


def all_parameters():
    """Return the names of all operations and parameters, each with its values if it is an enum."""
    parameters = {}
    for operation, (shape, kind) in input_shapes().items():
        parameters |= dict(_declared(operation, shape, kind))
        parameters |= {
            f"{operation}.{one}": () for one in UNSUPPORTED_PARAMETERS if one in shape.members
        }
    return parameters


def _declared(name, shape, kind):
    shape, kind = _element_of(shape), _element_type(kind)
    yield name, getattr(kind, "values", ())
    if isinstance(kind, inspect.StructType):
        for field in kind.fields:
            if member := shape.members.get(field.encode_name):
                yield from _declared(f"{name}.{field.encode_name}", member, field.type)


def _element_of(shape):
    while shape.type_name in ("list", "map"):
        shape = shape.member if shape.type_name == "list" else shape.value
    return shape


def _element_type(kind):
    match kind:
        case inspect.UnionType(types=(inner, *_)) | inspect.Metadata(type=inner):
            return _element_type(inner)
        case inspect.ListType(item_type=inner) | inspect.DictType(value_type=inner):
            return _element_type(inner)
    return kind


def members_of(operation, request):
    """Yield each member of a request as its name, the structure that has it, and its key there."""
    return _members(operation, input_shapes()[operation][0], request)


def _members(name, shape, document):
    if shape.type_name == "list":
        for element in document:
            yield from _members(name, shape.member, element)
    elif shape.type_name == "map":
        for element in document.values():
            yield from _members(name, shape.value, element)
    elif shape.type_name == "structure" and shape.name != "AttributeValue":
        for key in document.keys() & shape.members.keys():
            yield f"{name}.{key}", document, key
            yield from _members(f"{name}.{key}", shape.members[key], document[key])


def remove_parameter(parameter, operation, request):
    """Change a request so that it has the effect that it would have if a node ignored a parameter.

    The members that depend on the parameter go too, or the node would merely refuse the request.
    """
    for name, structure, key in list(members_of(operation, request)):
        if name != parameter:
            continue
        del structure[key]
        if key in ("Expected", "QueryFilter", "ScanFilter"):
            structure.pop("ConditionalOperator", None)
        if key in ("Segment", "TotalSegments"):
            structure.pop("TotalSegments" if key == "Segment" else "Segment", None)
        if key.endswith("Expression"):
            _remove_unused_placeholders(structure)


def _remove_unused_placeholders(structure):
    texts = [text for key, text in structure.items() if key.endswith("Expression")]
    used = re.findall(r"[#:]\w+", " ".join(texts))
    for key in ("ExpressionAttributeNames", "ExpressionAttributeValues"):
        if kept := {name: one for name, one in structure.pop(key, {}).items() if name in used}:
            structure[key] = kept

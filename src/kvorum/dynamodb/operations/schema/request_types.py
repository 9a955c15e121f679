"""The request types of the DynamoDB API, with the constraints that AWS specifies for each member.

msgspec decodes a valid request directly into these types. For an invalid request,
``request_validation.py`` uses the same types to produce DynamoDB's error message.
"""

from enum import Enum, auto
from typing import TYPE_CHECKING, Annotated, Literal, TypeAlias, TypedDict

from msgspec import Meta, Struct, field

from kvorum.dynamodb.operations.schema.attribute_values import Item, Value


class AttributeValue(TypedDict, total=False):
    """The JSON shape of an attribute value, which lets msgspec check types while it decodes.

    Like DynamoDB, msgspec drops unknown members. If msgspec rejects a value, ``typed`` produces
    DynamoDB's error message.
    """

    S: str
    N: str
    B: str
    SS: list[str]
    NS: list[str]
    BS: list[str]
    M: dict[str, "AttributeValue"]
    L: list["AttributeValue"]
    NULL: bool
    BOOL: bool


if not TYPE_CHECKING:
    # At run time the values are decoded as ``AttributeValue``, so that msgspec checks their JSON
    # types. Type checkers see the plain dict aliases.
    Value = AttributeValue
    Item = dict[str, AttributeValue]

DIMENSIONS_MAX = 4096  # Of a vector.
NAME_PATTERN = "^[a-zA-Z0-9_.-]+$"
Name: TypeAlias = Annotated[str, Meta(min_length=3, max_length=255, pattern=NAME_PATTERN)]
# The length of an attribute name is checked in ``attribute_values.py``.
AttributeName: TypeAlias = str
KeyName: TypeAlias = Annotated[str, Meta(min_length=1, max_length=255)]
Names: TypeAlias = Annotated[list[AttributeName], Meta(min_length=1)]
Positive: TypeAlias = Annotated[int, Meta(ge=1)]
# The metadata key that marks a constraint as using DynamoDB's newer error format. That format does
# not quote the invalid value.
NEWER = "newer"
Tokens: TypeAlias = dict[str, AttributeName]

# The values are in the order in which DynamoDB's error messages list them.
ReturnValues: TypeAlias = Literal["ALL_NEW", "UPDATED_OLD", "ALL_OLD", "NONE", "UPDATED_NEW"]
Capacity: TypeAlias = Literal["INDEXES", "TOTAL", "NONE"]
Metrics: TypeAlias = Literal["SIZE", "NONE"]
OnFailure: TypeAlias = Literal["ALL_OLD", "NONE"]
Operator: TypeAlias = Literal["OR", "AND"]
Comparison: TypeAlias = Literal[
    "IN", "NULL", "BETWEEN", "LT", "NOT_CONTAINS", "EQ", "GT", "NOT_NULL", "NE", "LE",
    "BEGINS_WITH", "GE", "CONTAINS",
]  # fmt: skip
Select: TypeAlias = Literal[
    "SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES"
]


class Constraint(Enum):
    """A kind of constraint on a member of a request."""

    MINIMUM = auto()  # Of a number or a length.
    MAXIMUM = auto()
    PATTERN = auto()
    ENUM = auto()
    REQUIRED = auto()
    MAP_ENTRIES = auto()  # Any constraint on the keys or values of a map.


class Shape(Struct, rename="pascal", omit_defaults=True, gc=False):
    """The base class of API structures. Unknown members and null values are ignored."""


# Legacy parameters, which predate expressions.


class Condition(Shape):
    comparison_operator: Comparison
    attribute_value_list: list[Value] | None = None


class ExpectedAttributeValue(Shape):
    value: Value | None = None
    exists: bool | None = None
    comparison_operator: Comparison | None = None
    attribute_value_list: list[Value] | None = None


class AttributeValueUpdate(Shape):
    value: Value | None = None
    action: Literal["ADD", "DELETE", "PUT"] | None = None


# Items.


class Write(Shape, kw_only=True):
    """The members that PutItem, UpdateItem and DeleteItem have in common."""

    table_name: Name
    condition_expression: str | None = None
    expression_attribute_names: Tokens | None = None
    expression_attribute_values: Item | None = None
    return_values: ReturnValues | None = None
    return_consumed_capacity: Capacity | None = None
    return_item_collection_metrics: Metrics | None = None
    return_values_on_condition_check_failure: OnFailure | None = None
    expected: dict[AttributeName, ExpectedAttributeValue] | None = None
    conditional_operator: Operator | None = None


class PutItem(Write, kw_only=True):
    item: dict[AttributeName, Value]


class DeleteItem(Write, kw_only=True):
    key: dict[AttributeName, Value]


class UpdateItem(Write, kw_only=True):
    key: dict[AttributeName, Value]
    update_expression: str | None = None
    attribute_updates: dict[AttributeName, AttributeValueUpdate] | None = None


class Projected(Shape, kw_only=True):
    """The members that select which attributes a read returns, and its consistency."""

    projection_expression: str | None = None
    expression_attribute_names: Tokens | None = None
    attributes_to_get: Names | None = None
    consistent_read: bool | None = None


class GetItem(Projected, kw_only=True):
    table_name: Name
    key: dict[AttributeName, Value]
    return_consumed_capacity: Capacity | None = None


class Page(Projected, kw_only=True):
    """The members that Query and Scan have in common."""

    table_name: Name
    index_name: Name | None = None
    select: Select | None = None
    limit: Annotated[int, Meta(ge=1, extra={NEWER: (Constraint.MINIMUM,)})] | None = None
    exclusive_start_key: dict[AttributeName, Value] | None = None
    filter_expression: str | None = None
    expression_attribute_values: Item | None = None
    return_consumed_capacity: Capacity | None = None
    conditional_operator: Operator | None = None


class Query(Page, kw_only=True):
    key_condition_expression: str | None = None
    scan_index_forward: bool | None = None
    key_conditions: dict[AttributeName, Condition] | None = None
    query_filter: dict[AttributeName, Condition] | None = None


class Scan(Page, kw_only=True):
    total_segments: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    segment: Annotated[int, Meta(ge=0, le=999_999)] | None = None
    scan_filter: dict[AttributeName, Condition] | None = None


class SearchVectors(Shape, kw_only=True):
    table_name: Name
    index_name: Name
    search_vector: Annotated[list[Value], Meta(min_length=1, max_length=DIMENSIONS_MAX)]
    top_k: Positive
    search_condition_expression: str | None = None
    projection_expression: str | None = None
    expression_attribute_names: Tokens | None = None
    expression_attribute_values: Item | None = None
    return_consumed_capacity: Capacity | None = None


# Batches.


class KeysAndAttributes(Projected, kw_only=True):
    keys: Annotated[
        list[dict[AttributeName, Value]],
        Meta(min_length=1, max_length=100, extra={NEWER: (Constraint.MINIMUM, Constraint.MAXIMUM)}),
    ]


class BatchGetItem(Shape):
    request_items: Annotated[dict[Name, KeysAndAttributes], Meta(max_length=100)] = {}
    return_consumed_capacity: Capacity | None = None


class PutRequest(Shape):
    item: dict[AttributeName, Value]


class DeleteRequest(Shape):
    key: dict[AttributeName, Value]


class WriteRequest(Shape):
    put_request: PutRequest | None = None
    delete_request: DeleteRequest | None = None


class BatchWriteItem(Shape):
    request_items: Annotated[
        dict[Name, Annotated[list[WriteRequest], Meta(min_length=1, max_length=25)]],
        Meta(max_length=25),
    ] = {}
    return_consumed_capacity: Capacity | None = None
    return_item_collection_metrics: Metrics | None = None


# Statements.


class BatchStatementRequest(Shape, kw_only=True):
    statement: Annotated[str, Meta(min_length=1, max_length=8192)]
    parameters: Annotated[list[Value], Meta(min_length=1)] | None = None
    consistent_read: bool | None = None
    return_values_on_condition_check_failure: OnFailure | None = None


class ExecuteStatement(BatchStatementRequest, kw_only=True):
    next_token: Annotated[str, Meta(min_length=1, max_length=32768)] | None = None
    return_consumed_capacity: Capacity | None = None
    limit: Positive | None = None


class BatchExecuteStatement(Shape):
    statements: Annotated[list[BatchStatementRequest], Meta(min_length=1, max_length=25)]
    return_consumed_capacity: Capacity | None = None


# Transactions.

TRANSACTED = Meta(min_length=1, max_length=100, extra={NEWER: (Constraint.MAXIMUM,)})


class ConditionCheck(DeleteItem, kw_only=True):
    condition_expression: str


class TransactUpdate(UpdateItem, kw_only=True):
    update_expression: str


class TransactWriteItem(Shape):
    """One write or condition check of a transaction."""

    condition_check: ConditionCheck | None = None
    put: PutItem | None = None
    delete: DeleteItem | None = None
    update: TransactUpdate | None = None


class TransactWriteItems(Shape):
    transact_items: Annotated[list[TransactWriteItem], TRANSACTED]
    client_request_token: Annotated[str, Meta(min_length=1, max_length=36)] | None = None
    return_consumed_capacity: Capacity | None = None
    return_item_collection_metrics: Metrics | None = None


class ExecuteTransaction(Shape):
    transact_statements: Annotated[list[BatchStatementRequest], Meta(min_length=1, max_length=100)]
    client_request_token: Annotated[str, Meta(min_length=1, max_length=36)] | None = None
    return_consumed_capacity: Capacity | None = None


class TransactGetItem(Shape):
    get: GetItem


class TransactGetItems(Shape):
    transact_items: Annotated[list[TransactGetItem], TRANSACTED]
    return_consumed_capacity: Capacity | None = None


# Tables.


class AttributeDefinition(Shape):
    attribute_name: KeyName
    attribute_type: Literal["B", "N", "S"]


class KeySchemaElement(Shape):
    attribute_name: KeyName
    key_type: Literal["HASH", "RANGE"]


KeySchema: TypeAlias = Annotated[list[KeySchemaElement], Meta(min_length=1, max_length=2)]
IndexSchema: TypeAlias = Annotated[list[KeySchemaElement], Meta(min_length=1, max_length=8)]


class Projection(Shape):
    projection_type: Literal["ALL", "INCLUDE", "KEYS_ONLY"] | None = None
    non_key_attributes: Annotated[list[KeyName], Meta(min_length=1, max_length=20)] | None = None


class ProvisionedThroughput(Shape):
    write_capacity_units: Positive
    read_capacity_units: Positive


class OnDemandThroughput(Shape):
    max_read_request_units: int | None = None
    max_write_request_units: int | None = None


class WarmThroughput(Shape):
    read_units_per_second: Positive | None = None
    write_units_per_second: Positive | None = None


class LocalSecondaryIndex(Shape):
    index_name: Name
    key_schema: KeySchema
    projection: Projection


class GlobalSecondaryIndex(Shape):
    index_name: Name
    key_schema: IndexSchema
    projection: Projection
    provisioned_throughput: ProvisionedThroughput | None = None
    on_demand_throughput: OnDemandThroughput | None = None
    warm_throughput: WarmThroughput | None = None


class VectorAttributeDefinition(Shape):
    attribute_name: KeyName


class SearchSchemaElement(Shape):
    attribute_name: KeyName
    search_schema_element_type: Literal["HASH", "INLINE_FILTER"]


class VectorIndex(Shape):
    index_name: Name
    vector_attribute: VectorAttributeDefinition
    projection: Projection
    dimensions: Positive
    distance_function: Literal["DOT_PRODUCT", "COSINE", "EUCLIDEAN"]
    search_schema: Annotated[list[SearchSchemaElement], Meta(min_length=1)] | None = None


class StreamSpecification(Shape):
    stream_enabled: bool
    stream_view_type: (
        Literal["KEYS_ONLY", "NEW_AND_OLD_IMAGES", "OLD_IMAGE", "NEW_IMAGE"] | None
    ) = None


class SSESpecification(Shape):
    enabled: bool | None = None
    sse_type: Literal["AES256", "KMS"] | None = field(default=None, name="SSEType")
    kms_master_key_id: str | None = field(default=None, name="KMSMasterKeyId")


class Tag(Shape):
    key: Annotated[str, Meta(min_length=1, max_length=128)]
    value: Annotated[str, Meta(max_length=256)]


class DynamoTableSpec(Shape, kw_only=True):
    """The settings that CreateTable and UpdateTable have in common."""

    table_name: str | None = (
        # This field is validated in ``tables/control_plane.py``, because DynamoDB's error
        # messages for it do not have the usual format.
        None
    )
    attribute_definitions: list[AttributeDefinition] | None = None
    billing_mode: Literal["PROVISIONED", "PAY_PER_REQUEST"] | None = None
    provisioned_throughput: ProvisionedThroughput | None = None
    on_demand_throughput: OnDemandThroughput | None = None
    warm_throughput: WarmThroughput | None = None
    stream_specification: StreamSpecification | None = None
    sse_specification: SSESpecification | None = field(default=None, name="SSESpecification")
    table_class: Literal["STANDARD", "STANDARD_INFREQUENT_ACCESS"] | None = None
    deletion_protection_enabled: bool | None = None


class CreateTable(DynamoTableSpec, kw_only=True):
    table_name: Name | None = None
    key_schema: KeySchema | None = None
    local_secondary_indexes: list[LocalSecondaryIndex] | None = None
    global_secondary_indexes: list[GlobalSecondaryIndex] | None = None
    vector_indexes: list[VectorIndex] | None = None
    tags: list[Tag] | None = None


class CreateGlobalSecondaryIndexAction(GlobalSecondaryIndex):
    pass


class UpdateGlobalSecondaryIndexAction(Shape):
    index_name: Name
    provisioned_throughput: ProvisionedThroughput | None = None
    on_demand_throughput: OnDemandThroughput | None = None
    warm_throughput: WarmThroughput | None = None


class DeleteGlobalSecondaryIndexAction(Shape):
    index_name: Name


class GlobalSecondaryIndexUpdate(Shape):
    create: CreateGlobalSecondaryIndexAction | None = None
    update: UpdateGlobalSecondaryIndexAction | None = None
    delete: DeleteGlobalSecondaryIndexAction | None = None


class DeleteVectorIndexAction(Shape):
    index_name: Name


class VectorIndexUpdate(Shape):
    create: VectorIndex | None = None
    delete: DeleteVectorIndexAction | None = None


class UpdateTable(DynamoTableSpec, kw_only=True):
    global_secondary_index_updates: list[GlobalSecondaryIndexUpdate] | None = None
    vector_index_updates: list[VectorIndexUpdate] | None = None


class NamedTable(Shape):
    """A request whose only required member is the table name."""

    table_name: str | None = None


class PointInTimeRecoverySpecification(Shape):
    point_in_time_recovery_enabled: bool
    recovery_period_in_days: Annotated[int, Meta(ge=1, le=35)] | None = None


class UpdateContinuousBackups(NamedTable, kw_only=True):
    point_in_time_recovery_specification: PointInTimeRecoverySpecification


class CreateBackup(NamedTable, kw_only=True):
    backup_name: Name


class ContributorInsights(NamedTable):
    index_name: Name | None = None
    contributor_insights_action: Literal["DISABLE", "ENABLE"] | None = None


class ListTables(Shape):
    exclusive_start_table_name: Name | None = None
    limit: Annotated[int, Meta(ge=1, le=100)] | None = None


class TimeToLiveSpecification(Shape):
    enabled: bool
    attribute_name: KeyName


class UpdateTimeToLive(Shape):
    table_name: Name
    time_to_live_specification: TimeToLiveSpecification


Arn: TypeAlias = Annotated[str, Meta(min_length=1, max_length=1283)]


class NamedResource(Shape):
    """A request that names a table by its ARN."""

    resource_arn: Arn


class TagResource(Shape):
    resource_arn: Arn
    tags: list[Tag]


class UntagResource(Shape):
    resource_arn: Arn
    tag_keys: list[Annotated[str, Meta(min_length=1, max_length=128)]]


class ListTagsOfResource(Shape):
    resource_arn: Arn
    next_token: str | None = None

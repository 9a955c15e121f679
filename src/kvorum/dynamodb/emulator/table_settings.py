"""Operations on resource policies, Contributor Insights and Kinesis destinations.

Deployments set these and read them back, so they are stored. They have no other effect.
"""

from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta, field

from kvorum.dynamodb.emulator.records import all_tables
from kvorum.dynamodb.emulator.settings_store import Settings, SettingsStore
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import Failure, invalid, invalid_parameter
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.request_types import Arn, NamedResource, NamedTable, Shape
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.catalog import TableRecord, not_found
from kvorum.dynamodb.operations.tables.tags import table_name_in_arn
from kvorum.dynamodb.operations.tables.unsupported import existing_table

NO_POLICY: Final = "NO_POLICY"  # The ExpectedRevisionId of a resource without a policy.
PRECISION: Final = "ApproximateCreationDateTimePrecision"


class PolicyRequest(NamedResource, kw_only=True):
    expected_revision_id: str | None = None


class PutResourcePolicy(PolicyRequest, kw_only=True):
    policy: str


class UpdateContributorInsights(request_types.ContributorInsights, kw_only=True):
    contributor_insights_action: Literal["DISABLE", "ENABLE"]
    contributor_insights_mode: Literal["ACCESSED_AND_THROTTLED_KEYS", "THROTTLED_KEYS"] | None = (
        None
    )


class ListContributorInsights(NamedTable):
    next_token: Annotated[str, Meta(pattern="^[0-9]{1,9}$")] | None = None
    max_results: Annotated[int, Meta(ge=0, le=100)] | None = None


class KinesisConfiguration(Shape):
    precision: Literal["MILLISECOND", "MICROSECOND"] | None = field(default=None, name=PRECISION)


class KinesisDestination(NamedTable, kw_only=True):
    stream_arn: Arn
    enable_kinesis_streaming_configuration: KinesisConfiguration | None = None
    update_kinesis_streaming_configuration: KinesisConfiguration | None = None


def check_policy(policy: str) -> None:
    """Raise ``Failure`` unless a policy is a JSON object."""
    try:
        msgspec.json.decode(policy, type=dict)
    except (msgspec.DecodeError, RecursionError):
        raise invalid_parameter(
            "Invalid policy document: This policy contains invalid Json"
        ) from None


class TableSettings:
    """The operations."""

    def __init__(self, store: SettingsStore) -> None:
        self._store = store

    def operations(self) -> dict[str, Operation]:
        return {
            "DeleteResourcePolicy": self._delete_policy,
            "DescribeContributorInsights": self._describe_insights,
            "DescribeKinesisStreamingDestination": self._describe_destinations,
            "DisableKinesisStreamingDestination": self._disable_destination,
            "EnableKinesisStreamingDestination": self._enable_destination,
            "GetResourcePolicy": self._get_policy,
            "ListContributorInsights": self._list_insights,
            "PutResourcePolicy": self._put_policy,
            "UpdateContributorInsights": self._update_insights,
            "UpdateKinesisStreamingDestination": self._update_destination,
        }

    # Resource policies.

    def _put_policy(self, call: ApiCall) -> Steps[bytes]:
        request = decode(PutResourcePolicy, call.body)
        check_policy(request.policy)
        record, stream = yield from _resource(call, request.resource_arn)
        revision = yield from self.set_policy(call, record.id, request.policy, stream, request)
        return encode({"RevisionId": revision})

    def set_policy(
        self,
        call: ApiCall,
        table_id: str,
        policy: str,
        stream: str = "",
        request: PolicyRequest | None = None,
    ) -> Steps[str]:
        """Attach a policy to a table or one of its streams, and return its revision id."""

        def edit(settings: Settings) -> None:
            old = settings.policies.get(stream, {})
            if request is not None:
                _check_revision(request, old)
            if old.get("Policy") != policy:
                revision = max(call.env.wall // 1000, int(old.get("RevisionId", 0)) + 1)
                settings.policies[stream] = {"Policy": policy, "RevisionId": str(revision)}

        settings = yield from self._store.change(call, table_id, edit)
        self._store.log_once("Resource policies are stored, but they do not restrict access")
        return settings.policies[stream]["RevisionId"]

    def _get_policy(self, call: ApiCall) -> Steps[bytes]:
        arn = decode(NamedResource, call.body).resource_arn
        record, stream = yield from _resource(call, arn)
        policy = (yield from self._store.of(call, record.id)).policies.get(stream)
        if policy is None:
            raise _no_policy(arn)
        return encode(policy)

    def _delete_policy(self, call: ApiCall) -> Steps[bytes]:
        request = decode(PolicyRequest, call.body)
        record, stream = yield from _resource(call, request.resource_arn)
        response: dict[str, str] = {}

        def edit(settings: Settings) -> None:
            _check_revision(request, settings.policies.get(stream, {}))
            if old := settings.policies.pop(stream, None):
                response["RevisionId"] = old["RevisionId"]

        yield from self._store.change(call, record.id, edit)
        return encode(response)

    # Contributor Insights.

    def _update_insights(self, call: ApiCall) -> Steps[bytes]:
        request = decode(UpdateContributorInsights, call.body)
        record, index = yield from _insights_subject(call, request)

        def edit(settings: Settings) -> None:
            settings.insights.pop(index, None)
            if request.contributor_insights_action == "ENABLE":
                mode = request.contributor_insights_mode or "ACCESSED_AND_THROTTLED_KEYS"
                settings.insights[index] = {"ContributorInsightsMode": mode}
                self._store.log_once("Contributor Insights are stored, but they collect nothing")

        settings = yield from self._store.change(call, record.id, edit)
        return encode(_described_insights(record, index, settings))

    def _describe_insights(self, call: ApiCall) -> Steps[bytes]:
        request = decode(request_types.ContributorInsights, call.body)
        record, index = yield from _insights_subject(call, request)
        settings = yield from self._store.of(call, record.id)
        return encode(_described_insights(record, index, settings))

    def _list_insights(self, call: ApiCall) -> Steps[bytes]:
        request = decode(ListContributorInsights, call.body)
        if request.table_name is None:
            records = yield from all_tables(call)
        else:
            records = [(yield from existing_table(call, request.table_name))]
        summaries = []
        for record in records:
            settings = yield from self._store.of(call, record.id)
            for index in ("", *(index.name for index in record.indexes)):
                if index in settings.insights:
                    summaries.append(_described_insights(record, index, settings))
        start = int(request.next_token or 0)
        end = start + (request.max_results or len(summaries))
        more = {"NextToken": str(end)} if end < len(summaries) else {}
        return encode({"ContributorInsightsSummaries": summaries[start:end], **more})

    # Kinesis destinations.

    def _enable_destination(self, call: ApiCall) -> Steps[bytes]:
        return self._change_destination(call, "ACTIVE", must_be_active=False)

    def _update_destination(self, call: ApiCall) -> Steps[bytes]:
        return self._change_destination(call, "ACTIVE", must_be_active=True)

    def _disable_destination(self, call: ApiCall) -> Steps[bytes]:
        return self._change_destination(call, "DISABLED", must_be_active=True)

    def _change_destination(self, call: ApiCall, status: str, must_be_active: bool) -> Steps[bytes]:
        request = decode(KinesisDestination, call.body)
        record = yield from existing_table(call, request.table_name)
        arn = request.stream_arn
        configuration = (
            request.enable_kinesis_streaming_configuration
            or request.update_kinesis_streaming_configuration
        )

        def edit(settings: Settings) -> None:
            destination = settings.destinations.setdefault(arn, {"StreamArn": arn})
            if must_be_active and destination.get("DestinationStatus") != "ACTIVE":
                raise invalid(f"The table {record.name} has no active Kinesis destination {arn}")
            destination["DestinationStatus"] = status
            if configuration is not None and configuration.precision is not None:
                destination[PRECISION] = configuration.precision

        yield from self._store.change(call, record.id, edit)
        self._store.log_once("Kinesis destinations are stored, but they receive no records")
        echoed = msgspec.to_builtins(request)
        return encode(echoed | {"TableName": record.name, "DestinationStatus": status})

    def _describe_destinations(self, call: ApiCall) -> Steps[bytes]:
        record = yield from existing_table(call, decode(NamedTable, call.body).table_name)
        destinations = [*(yield from self._store.of(call, record.id)).destinations.values()]
        return encode({"TableName": record.name, "KinesisDataStreamDestinations": destinations})


def _resource(call: ApiCall, arn: str) -> Steps[tuple[TableRecord, str]]:
    """Return the table in an ARN, and the label of the stream if the ARN names one."""
    table_arn, _, label = arn.partition("/stream/")
    record = yield from existing_table(call, table_name_in_arn(table_arn))
    if label and all(stream.label != label for stream in record.streams):
        raise not_found(f"{record.name}/stream/{label}")
    return record, label


def _check_revision(request: PolicyRequest, policy: dict[str, str]) -> None:
    if request.expected_revision_id not in (None, policy.get("RevisionId", NO_POLICY)):
        raise _no_policy(request.resource_arn)


def _no_policy(arn: str) -> Failure:
    text = f"Resource-based policy not found for the provided ResourceArn: {arn}"
    return Failure("PolicyNotFoundException", text)


def _insights_subject(
    call: ApiCall, request: request_types.ContributorInsights
) -> Steps[tuple[TableRecord, str]]:
    record = yield from existing_table(call, request.table_name)
    name = request.index_name or ""
    if name and all(index.name != name for index in record.indexes):
        raise not_found(f"{record.name}/index/{name}")
    return record, name


def _described_insights(record: TableRecord, index: str, settings: Settings) -> dict[str, Any]:
    status = "ENABLED" if index in settings.insights else "DISABLED"
    described = {"TableName": record.name, "ContributorInsightsStatus": status}
    return described | ({"IndexName": index} if index else {}) | settings.insights.get(index, {})

"""Tests that every control message has a codec sample, and is accepted only from its senders."""

import typing

import pytest

from kvorum.wire.framing import FrameInvalid
from kvorum.wire.messages.union import Control
from tests.golden.samples import CONTROL_MESSAGES
from tests.support.fakes.recording import OneNode

FROM_CLIENTS = {
    "RollbackClear", "LayoutChange",
    "TopologyQuery", "TableQuery", "TableList", "TableCreate", "TableSet", "TableDrop",
    "OptionsRestore",
    "StatusQuery", "ExplainQuery", "KeysQuery", "TraceQuery", "LocalQuery",
    "AsideQuery", "AsideDiscard", "JoinQuery", "MemberChange", "RecoverQuery", "SpreadQuery",
    "HashesQuery", "CopyQuery", "RangeQuery", "BulkPut", "UserList", "UserChange", "WaitQuery",
    "ActivityQuery", "TopQuery",
    "ChangesQuery", "AfterQuery", "ConsumerOpen", "ConsumerDrop", "ConsumerList", "CandidatesQuery",
    "RestoreQuery", "RecordPageQuery", "LogQuery", "FramesQuery",
}  # fmt: skip
FROM_MEMBERS = {
    "DiskProgress", "RestorableNews",
    "TablesUpdate", "TablesUpdated", "LocalRead", "LocalRecord",
    "KeyScanQuery", "KeyScanResponse",
    "PageCheckQuery", "PageCheckResponse", "PagePartsQuery", "PagePartsResponse",
    "GenerationStates", "GenerationQuery", "GenerationState", "ReapPrepare", "ReapPrepareResponse",
    "ReapCommit", "ReapCommitted", "ReapDrop",
    "Probe", "ProbeAck", "ProbeRequest", "ProbeRelayed", "ProbeNack", "PushPull",
    "PushPullResponse",
    "TopologyPush", "TopologyDelta", "PromotionDelta", "TopologyPull",
    "HandoffOffer", "HandoffCredit", "CoverageQuery",
    "PutIdQuery", "PutIdResponse", "CoverageResponse",
    "AntiEntropyDigest", "CompleteReplicas", "BlocksQuery", "BlocksResponse", "LeavesQuery",
    "LeavesResponse", "RegionInflow", "Progress",
    "RecordsQuery", "RecordsResponse", "SubrangesQuery", "SubrangesResponse", "MissedKeysQuery",
    "MoveProgressReport", "MoveProgressQuery", "Prepare", "Promise", "Accept", "Accepted",
    "RequestVote", "RequestVoteResponse", "RaftWakeUp", "RaftTerms", "ChangesQuery",
    "ChangesAnswer", "OccupancyQuery", "OccupancyResponse", "DiskProbe", "DiskProbeResponse",
    "DescriptionQuery", "DescriptionResponse", "FenceQuery", "FenceResponse",
    "LogSurveyQuery", "LogSurveyResponse", "ReplicaReadQuery", "ReplicaReadResponse",
    "HistoryQuery", "HistoryResponse", "HistoryOffer", "HistoryOfferResponse",
    "StampQuery", "Stamp", "ForgetQuery", "ForgetResponse",
    "LoadQuery", "LoadResponse",
    "SpaceNotice", "DiskUsageNotice",
    "SlownessNotice", "LagProbe", "LagReport", "LocalCandidatesQuery", "LocalCandidates",
    "ControlRefused",  # Received by a node that sent a request on behalf of one of its clients.
}  # fmt: skip
TO_CLIENTS = {
    "RollbackCleared", "LayoutChangeAccepted",
    "ControlRefused", "TopologyAnswer", "TableAnswer", "StatusAnswer", "ExplainAnswer",
    "KeysAnswer", "TraceAnswer", "LocalAnswer", "AsideAnswer", "AsideDiscarded",
    "TopologyNews", "Contention", "JoinAnswer", "MemberChanged", "HashesAnswer",
    "CopyAnswer", "RangeAnswer", "BulkTaken", "UserAnswer", "WaitAnswer", "DynamoAnswer",
    "ActivityAnswer", "TopAnswer",
    "ConsumerAnswer", "CandidatesAnswer", "RestoreAnswer", "RecordPageAnswer",
    "LogAnswer", "FramesAnswer",
}  # fmt: skip
# Handled by the features of the DynamoDB API, which the runtime adds to a node.
TO_REAL_NODES = {"DynamoQuery", "VectorQuery", "VectorResponse"}
NAMES = sorted(message.__name__ for message in typing.get_args(Control))


def samples(name: str) -> list[typing.Any]:
    return [sample for sample in CONTROL_MESSAGES if type(sample).__name__ == name]


def test_every_control_message_is_classified_by_sender() -> None:
    assert sorted(FROM_CLIENTS | FROM_MEMBERS | TO_CLIENTS | TO_REAL_NODES) == NAMES


@pytest.mark.parametrize("name", NAMES)
def test_control_message_has_a_sample_and_is_accepted_only_from_allowed_senders(name: str) -> None:
    assert samples(name), f"tests/golden/samples.py has no {name}"
    for message in samples(name):
        harness = OneNode()
        if name in FROM_CLIENTS:
            harness.question(message)
        else:
            with pytest.raises(FrameInvalid, match=f"clients .*not allowed.* {name}"):
                harness.question(message)
        if name in FROM_MEMBERS:
            harness.node.on_control(2, message)
        else:
            with pytest.raises(FrameInvalid, match=f"members .*not allowed.* {name}"):
                harness.node.on_control(2, message)

"""The union of all control messages, which nodes use for decoding.

Clients do not import this module, because importing all messages would take longer than running a
short command.
"""

from kvorum.wire.messages import (
    BulkPut,
    BulkTaken,
    ControlRefused,
    ExplainAnswer,
    ExplainQuery,
    LocalAnswer,
    LocalQuery,
    LocalRead,
    LocalRecord,
    OptionsRestore,
    StatusAnswer,
    StatusQuery,
    TableAnswer,
    TableCreate,
    TableDrop,
    TableList,
    TableQuery,
    TableSet,
    TablesUpdate,
    TablesUpdated,
    TopologyAnswer,
    TopologyNews,
    TopologyQuery,
)
from kvorum.wire.messages.activity import ActivityMessage
from kvorum.wire.messages.anti_entropy import AnyAntiEntropyMessage
from kvorum.wire.messages.backup import BackupMessage
from kvorum.wire.messages.backup_log import BackupLogMessage
from kvorum.wire.messages.changes import ChangesAnswer, ChangesQuery, WaitAnswer, WaitQuery
from kvorum.wire.messages.consumers import ConsumerMessage
from kvorum.wire.messages.disk_space import DiskUsageNotice, SpaceNotice
from kvorum.wire.messages.dynamodb import (
    DescriptionQuery,
    DescriptionResponse,
    DynamoAnswer,
    DynamoQuery,
    FenceQuery,
    FenceResponse,
)
from kvorum.wire.messages.gossip import AnyGossipMessage
from kvorum.wire.messages.handoff import HandoffMessage
from kvorum.wire.messages.hot_keys import TopAnswer, TopQuery
from kvorum.wire.messages.lag import LagProbe, LagReport
from kvorum.wire.messages.layout import LayoutMessage
from kvorum.wire.messages.listing import (
    KeysAnswer,
    KeyScanQuery,
    KeyScanResponse,
    KeysQuery,
)
from kvorum.wire.messages.load import LoadQuery, LoadResponse
from kvorum.wire.messages.log_history import (
    HistoryOffer,
    HistoryOfferResponse,
    HistoryQuery,
    HistoryResponse,
)
from kvorum.wire.messages.membership_changes import MembershipMessage
from kvorum.wire.messages.occupancy import OccupancyQuery, OccupancyResponse
from kvorum.wire.messages.paxos import PaxosMessage
from kvorum.wire.messages.raft import HungDiskMessage, RaftMessage
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery
from kvorum.wire.messages.read_your_writes import AfterQuery
from kvorum.wire.messages.reaping import ReapMessage
from kvorum.wire.messages.record_pages import (
    PageCheckQuery,
    PageCheckResponse,
    PagePartsQuery,
    PagePartsResponse,
    RecordPageAnswer,
    RecordPageQuery,
)
from kvorum.wire.messages.replica_reads import (
    LogSurveyQuery,
    LogSurveyResponse,
    ReplicaReadQuery,
    ReplicaReadResponse,
)
from kvorum.wire.messages.retries import RetryMessage
from kvorum.wire.messages.rollbacks import RollbackMessage
from kvorum.wire.messages.slow_peers import SlownessNotice
from kvorum.wire.messages.stale_copies import StaleCopyMessage
from kvorum.wire.messages.tracing import TraceMessage
from kvorum.wire.messages.users import UserMessage
from kvorum.wire.messages.vectors import VectorQuery, VectorResponse

Control = (
    TablesUpdate
    | TablesUpdated
    | LocalRead
    | LocalRecord
    | ControlRefused
    | TopologyQuery
    | TopologyAnswer
    | TableQuery
    | TableList
    | TableAnswer
    | TableCreate
    | TableSet
    | OptionsRestore
    | TableDrop
    | StatusQuery
    | StatusAnswer
    | ExplainQuery
    | ExplainAnswer
    | LocalQuery
    | LocalAnswer
    | TopologyNews
    | RetryMessage
    | ReapMessage
    | MembershipMessage
    | PaxosMessage
    | AnyGossipMessage
    | TraceMessage
    | HandoffMessage
    | AnyAntiEntropyMessage
    | LagProbe
    | LagReport
    | KeysQuery
    | KeysAnswer
    | KeyScanQuery
    | KeyScanResponse
    | RecordPageQuery
    | RecordPageAnswer
    | PageCheckQuery
    | PageCheckResponse
    | PagePartsQuery
    | PagePartsResponse
    | StaleCopyMessage
    | RollbackMessage
    | LayoutMessage
    | BackupMessage
    | BackupLogMessage
    | RangeQuery
    | RangeAnswer
    | BulkPut
    | BulkTaken
    | WaitQuery
    | WaitAnswer
    | RaftMessage
    | HungDiskMessage
    | LoadQuery
    | LoadResponse
    | SlownessNotice
    | SpaceNotice
    | DiskUsageNotice
    | OccupancyQuery
    | OccupancyResponse
    | HistoryQuery
    | HistoryResponse
    | HistoryOffer
    | HistoryOfferResponse
    | FenceQuery
    | FenceResponse
    | VectorQuery
    | VectorResponse
    | DescriptionQuery
    | DescriptionResponse
    | LogSurveyQuery
    | LogSurveyResponse
    | ReplicaReadQuery
    | ReplicaReadResponse
    | UserMessage
    | ChangesQuery
    | ChangesAnswer
    | AfterQuery
    | DynamoQuery
    | DynamoAnswer
    | ConsumerMessage
    | ActivityMessage
    | TopQuery
    | TopAnswer
)

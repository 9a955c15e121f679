"""Tests that every control message has a codec sample, and is accepted only from its senders."""

import pytest

from kvorum.wire.codec import ANSWER_TYPES
from kvorum.wire.framing import FrameInvalid
from kvorum.wire.messages import Message
from kvorum.wire.messages.base import ClientAnswer, ClientRequest
from kvorum.wire.messages.union import CONTROL_TYPES
from tests.golden.samples import CONTROL_MESSAGES
from tests.support.fakes.recording import OneNode

# A node also sends or receives these messages on behalf of its clients.
RELAYED = {"ChangesQuery", "ChangesAnswer", "ControlRefused", "Progress"}
# Handled by the features of the DynamoDB API, which the runtime adds to a node.
TO_REAL_NODES = {"CutProbe", "CutReport", "DynamoQuery", "VectorQuery", "VectorResponse"}


def test_client_decodes_every_message_that_is_declared_for_clients() -> None:
    declared = {kind for kind in CONTROL_TYPES if issubclass(kind, ClientAnswer)}
    assert set(ANSWER_TYPES) == declared, "name the message's module in wire/codec.py"


@pytest.mark.parametrize("kind", CONTROL_TYPES)
def test_control_message_has_a_sample_and_is_accepted_only_from_allowed_senders(
    kind: type[Message],
) -> None:
    name = kind.__name__
    samples = [sample for sample in CONTROL_MESSAGES if type(sample) is kind]
    assert samples, f"tests/golden/samples.py has no {name}"
    is_from_members = name in RELAYED or not issubclass(kind, ClientRequest | ClientAnswer)
    for message in samples:
        harness = OneNode()
        if issubclass(kind, ClientRequest) and name not in TO_REAL_NODES:
            harness.question(message)
        else:
            with pytest.raises(FrameInvalid, match=f"clients .*not allowed.* {name}"):
                harness.question(message)
        if is_from_members and name not in TO_REAL_NODES:
            harness.node.on_control(2, message)
        else:
            with pytest.raises(FrameInvalid, match=f"members .*not allowed.* {name}"):
                harness.node.on_control(2, message)

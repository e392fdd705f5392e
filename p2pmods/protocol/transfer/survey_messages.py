"""The messages of a survey, which puts requests to every member of a team. They use the numbers 130 to 132."""

from __future__ import annotations

from typing import Final

from p2pmods.protocol.identity.key import NODE_ID_SIZE
from p2pmods.protocol.wire.codec import MAX_MESSAGE, at_most, between, checked, each, message, size

MAX_SURVEY_REQUESTS: Final = 32
# Bytes in all requests of a Survey together, or in one response. The rest of a message is left for its other fields.
MAX_SURVEY_PAYLOAD: Final = MAX_MESSAGE - 1024


@message(130)
class Survey:
    """Request: answer these encoded requests, and with `forward`, pass them on to the receiver's leaves too.

    Each is a GetManifest, GetCopiedManifest, GetUnsigned, GetVersions or WhichByHash. The response is SurveyAck.
    """

    requests: tuple[bytes, ...] = checked(each(MAX_SURVEY_REQUESTS, at_most(MAX_SURVEY_PAYLOAD)))
    forward: bool


@message(131)
class SurveyAck:
    """Response: the body is a stream of length-prefixed SurveyAnswer messages."""


@message(132)
class SurveyAnswer:
    """The encoded response of `node` to the request with this index. A node that has nothing sends none."""

    index: int = checked(between(0, MAX_SURVEY_REQUESTS - 1))
    node: str = checked(size(NODE_ID_SIZE))
    response: bytes = checked(at_most(MAX_SURVEY_PAYLOAD))

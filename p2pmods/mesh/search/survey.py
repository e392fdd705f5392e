"""Surveys, which put a request to every online member of a team.

No node knows all members, and some accept no connections. A node therefore asks the directors, and each of those asks
its own leaves over the links that they keep open. Only members that have something send an answer.

A survey costs at least one message per member, so requests wait briefly and then share one. A request never joins a
survey that has begun, whose answers could predate it.
"""

from __future__ import annotations

import math
from collections import Counter
from contextlib import ExitStack, suppress
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import trio

from p2pmods.base.concurrency.lag_timeout import lag_tolerant_timeout
from p2pmods.base.concurrency.supervision import error_boundary, open_tasks
from p2pmods.base.errors import MalformedData, PeerError, PeerRefused
from p2pmods.mesh.links.clearance import ask_about_cleared, cleared_by, passing_on
from p2pmods.mesh.links.incoming_request import PeerRequest
from p2pmods.protocol.transfer.messages import (
    NOT_HELD,
    AnnouncementReader,
    GetCopiedManifest,
    GetManifest,
    GetUnsigned,
    GetVersions,
    Have,
    ManifestReply,
    UnsignedReply,
    Versions,
    WhichByHash,
    pack_announcement,
)
from p2pmods.protocol.transfer.survey_messages import (
    MAX_SURVEY_PAYLOAD,
    MAX_SURVEY_REQUESTS,
    Survey,
    SurveyAck,
    SurveyAnswer,
)
from p2pmods.protocol.wire.codec import decode, encode
from p2pmods.protocol.wire.events import Code

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from p2pmods.mesh.links.pool import Links
    from p2pmods.mesh.membership.bans import PeerBans
    from p2pmods.mesh.search.holders import Holders
    from p2pmods.mesh.sharing_policy import SharingPolicy

    OnAnswer = Callable[[int, str, Any], Awaitable[None]]  # takes the index of a request, a node and its response

Question = GetManifest | GetCopiedManifest | GetUnsigned | GetVersions | WhichByHash

GATHER_DELAY: Final = 0.02  # seconds that a request waits for others; the `go` command sends several at once
MAX_QUEUE_DELAY: Final = 0.5  # seconds that the next survey waits for the previous one to end
SURVEY_TIMEOUT: Final = 10.0  # seconds for a member's answers; it may have to hash a zip
LEAF_TIMEOUT: Final = 8.0  # the same for a director's leaf; shorter, so that the director is not blamed for it
STALLED_TIMEOUT: Final = 0.5  # the same for a member that has run out of time before, as with a hung disk
MAX_ANSWERS_SIZE: Final = 4 << 20  # bytes from one director
MAX_EQUAL_ANSWERS: Final = 3  # that one director passes on


class Answer(NamedTuple):
    """The unverified `response` of `node`, according to the peer `via`. The two differ if a director passed it on."""

    node: str
    via: str
    response: Any


class _Waiting(NamedTuple):
    """An encoded question that waits for the next survey, and the channel for its answers."""

    request: bytes
    answers: trio.MemorySendChannel[Answer]
    is_extension: bool  # An older node refuses a whole survey that has such a question.
    is_cleared: Callable[[], bool]  # applies the private patterns of the command that has asked


class Surveys:
    """Both sides of a survey: it asks the team, and answers for this node and its leaves."""

    def __init__(self, links: Links, holders: Holders, policy: SharingPolicy, bans: PeerBans) -> None:
        self._links = links
        self._holders = holders
        self._policy = policy
        self._stalled = bans.stalled
        self._queue: list[_Waiting] = []
        self._queued = trio.Event()
        links.on(Survey, self._handle_survey)

    @property
    def is_available(self) -> bool:
        """Whether this swarm is a team. The public swarm is never surveyed."""
        return not self._policy.is_public

    def ask(self, question: Question) -> trio.MemoryReceiveChannel[Answer]:
        """Return a channel of the answers, which ends with the survey. Close it when you have enough."""
        send, receive = trio.open_memory_channel[Answer](math.inf)
        if not self.is_available or not self._holders.online():
            send.close()
        else:
            is_cleared = partial(copy_context().run, self._policy.may_send, question)
            self._queue.append(_Waiting(encode(question), send, isinstance(question, GetUnsigned), is_cleared))
            self._queued.set()
        return receive

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Carry out the surveys until canceled."""
        task_status.started()
        try:
            async with open_tasks() as tasks:
                while True:
                    await self._queued.wait()
                    await trio.sleep(GATHER_DELAY)
                    ended = trio.Event()
                    tasks.start_soon(self._survey, self._take_batch(), ended)
                    with trio.move_on_after(MAX_QUEUE_DELAY):
                        await ended.wait()
        finally:
            for waiting in self._queue:
                waiting.answers.close()

    def _take_batch(self) -> list[_Waiting]:
        """Remove and return as many of the oldest requests as fit in a message."""
        self._queue = [waiting for waiting in self._queue if waiting.answers.statistics().open_receive_channels]
        alike = [waiting for waiting in self._queue if waiting.is_extension == self._queue[0].is_extension]
        batch = alike[:MAX_SURVEY_REQUESTS]
        while sum(len(waiting.request) for waiting in batch) > MAX_SURVEY_PAYLOAD:
            batch.pop()
        self._queue = [waiting for waiting in self._queue if waiting not in batch]
        if not self._queue:
            self._queued = trio.Event()
        return batch

    async def _survey(self, batch: Sequence[_Waiting], ended: trio.Event) -> None:
        with ExitStack() as stack:
            stack.callback(ended.set)
            for waiting in batch:
                stack.enter_context(waiting.answers)
            await ask_about_cleared(batch, lambda waiting: waiting.is_cleared(), self._ask_team)

    async def _ask_team(self, batch: Sequence[_Waiting]) -> None:
        async def deliver(via: str, index: int, node: str, response: Any) -> None:
            with suppress(trio.BrokenResourceError):  # The caller has enough answers.
                await batch[index].answers.send(Answer(node, via, response))

        if not batch:
            return
        survey = Survey(tuple(waiting.request for waiting in batch), forward=True)
        with cleared_by(lambda: all(waiting.is_cleared() for waiting in batch)):
            async with open_tasks() as tasks:
                for node in self._holders.online():
                    tasks.start_soon(self._ask_member, node, survey, partial(deliver, node))

    async def _ask_member(self, node: str, survey: Survey, on_answer: OnAnswer) -> None:
        was_stalled = self._stalled.is_banned(node, now=trio.current_time())
        timeout = SURVEY_TIMEOUT if survey.forward else LEAF_TIMEOUT
        deadline = trio.current_time() + 2 * timeout  # The scope below ends the requests sooner.
        with (
            lag_tolerant_timeout(STALLED_TIMEOUT if was_stalled else timeout) as scope,
            error_boundary("a survey", peer=node),
            suppress(PeerError, MalformedData),
        ):
            try:
                await self._read_answers(node, survey, on_answer, deadline)
            except PeerRefused as error:
                if error.code == Code.UNKNOWN:
                    await self._ask_older_member(node, survey, on_answer, deadline)
        if scope.cancelled_caught and not was_stalled:
            self._stalled.ban(node, now=trio.current_time(), timed_out=True)

    async def _read_answers(self, node: str, survey: Survey, on_answer: OnAnswer, deadline: float) -> None:
        response = await self._holders.request(node, survey, deadline=deadline)
        reader = AnnouncementReader(SurveyAnswer)
        size = 0
        try:
            async for data in response:
                if (size := size + len(data)) > MAX_ANSWERS_SIZE:
                    raise MalformedData("survey", "the answers are too long")
                for answer in reader.feed(data):
                    if answer.index >= len(survey.requests):
                        raise MalformedData("survey", "an answer has no request")
                    await on_answer(answer.index, answer.node if survey.forward else node, decode(answer.response))
        finally:
            response.discard_nowait()

    async def _ask_older_member(self, node: str, survey: Survey, on_answer: OnAnswer, deadline: float) -> None:
        """Send the requests one by one to a node that does not know Survey."""
        for index, request in enumerate(survey.requests):
            with suppress(PeerRefused):
                response = await self._holders.request(node, decode(request), deadline=deadline)
                await response.discard()
                if _has_something(response.message):
                    await on_answer(index, node, response.message)

    async def _handle_survey(self, call: PeerRequest) -> None:
        try:
            questions = [decode(request) for request in call.message.requests]
        except MalformedData:
            questions = []
        is_valid = questions and all(isinstance(question, Question) for question in questions)
        if not is_valid or not self.is_available:
            await call.refuse(NOT_HELD, "not available")
            return
        sending = trio.Lock()
        sent: Counter[tuple[int, bytes]] = Counter()

        async def send(index: int, node: str, response: Any) -> None:
            data = encode(response)
            sent[index, data] += 1
            if _has_something(response) and sent[index, data] <= MAX_EQUAL_ANSWERS:
                async with sending:
                    await call.send(pack_announcement(SurveyAnswer(index, node, data)))

        for_leaves = Survey(call.message.requests, forward=False)
        leaves = set(self._holders.leaves() if call.message.forward else ()) - {call.peer}
        await call.reply_stream(SurveyAck())
        async with open_tasks() as tasks:
            with passing_on():
                for leaf in leaves:
                    tasks.start_soon(self._ask_member, leaf, for_leaves, send)
            for index, question in enumerate(questions):
                if (handler := self._links.handler_for(type(question))) is not None:
                    tasks.start_soon(
                        handler, _SurveyedRequest(call, question, partial(send, index, self._links.node_id))
                    )
        await call.end()


class _SurveyedRequest(PeerRequest):
    """One of the requests in the survey `call`, for the handler that would get it if it were sent alone."""

    def __init__(self, call: PeerRequest, question: Question, on_reply: Callable[[Any], Awaitable[None]]) -> None:
        super().__init__(call._link, None, question)
        self._on_reply = on_reply

    async def reply(self, message: object) -> None:
        await self._on_reply(message)

    async def refuse(self, code: int, text: str) -> None:
        await trio.lowlevel.checkpoint()


def _has_something(response: object) -> bool:
    """Return whether `response` answers a Question with more than "nothing"."""
    if isinstance(response, Versions):
        return bool(response.versions)
    if isinstance(response, Have):
        return any(response.pieces)
    return isinstance(response, ManifestReply | UnsignedReply)

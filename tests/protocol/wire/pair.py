"""Test harnesses for `Mux`: two of them connected to each other, and one connected to a scripted peer."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from p2pmods.protocol.wire.events import Broken, Event
from p2pmods.protocol.wire.frames import PREFACE, FrameDecoder, FrameKind, encode_header
from p2pmods.protocol.wire.mux import Mux
from p2pmods.protocol.wire.outgoing import ReceiveBudget

if TYPE_CHECKING:
    from p2pmods.protocol.wire.frames import Frame


class Pair:
    """Two connected multiplexers with a manual clock. `ann` dialed `bob`. Each side's events are kept in order."""

    def __init__(self, *, budget: ReceiveBudget | None = None) -> None:
        self.now = 100.0
        self.budget = budget or ReceiveBudget()
        self.output_times: list[float] = []  # the times at which `on_output` was called
        self.ann = Mux(
            is_dialer=True, budget=self.budget, now=self.now, on_output=lambda: self.output_times.append(self.now)
        )
        self.bob = Mux(is_dialer=False, budget=ReceiveBudget(), now=self.now)
        self.at_ann: list[Event] = []
        self.at_bob: list[Event] = []

    def flush(self, *, limit: int = 64 << 10) -> None:
        """Deliver all output, until neither side has any."""
        while self.ann.has_output or self.bob.has_output:
            self.to_bob(self.ann.data_to_send(limit))
            self.to_ann(self.bob.data_to_send(limit))

    def to_bob(self, data: bytes) -> None:
        self.at_bob += self.bob.receive_data(data, now=self.now) if data else []

    def to_ann(self, data: bytes) -> None:
        self.at_ann += self.ann.receive_data(data, now=self.now) if data else []

    def advance(self, seconds: float, *, deliver: bool = True) -> None:
        """Advance the clock, and run the timers. If `deliver` is set, also deliver what they send."""
        until = self.now + seconds
        while (due := min(self.ann.next_timer(), self.bob.next_timer())) <= until:
            self.now = max(self.now, due)
            self.at_ann += self.ann.handle_timer(self.now)
            self.at_bob += self.bob.handle_timer(self.now)
            if deliver:
                self.flush()
            elif min(self.ann.next_timer(), self.bob.next_timer()) <= self.now:
                break
        self.now = until

    def ask(self, message: bytes = b"?", *, deadline: float = math.inf) -> int:
        return self.ann.request(message, now=self.now, deadline=deadline)

    def reserved(self) -> int:
        """Return the reserved bytes of Ann's budget."""
        return self.budget.total - self.budget.free


class ScriptedPeer:
    """A peer that sends arbitrary frames to the multiplexer `node`. It is the dialer, unless `dialed` is set."""

    def __init__(self, *, dialed: bool = False) -> None:
        self.now = 100.0
        self.budget = ReceiveBudget()
        self.node = Mux(is_dialer=dialed, budget=self.budget, now=self.now)
        self._decoder = FrameDecoder()
        self.events = self.node.receive_data(PREFACE, now=self.now)

    def send(self, kind: int, request: int, payload: bytes = b"") -> list[Event]:
        """Send a frame, valid or not, and return the events that it causes."""
        found = self.node.receive_data(encode_header(kind, request, len(payload)) + payload, now=self.now)  # type: ignore[arg-type]
        self.events += found
        return found

    def receive(self) -> list[Frame]:
        """Return the frames that the node has queued."""
        frames: list[Frame] = []
        while data := self.node.data_to_send(1 << 20):
            frames += self._decoder.receive(data)
        return frames

    def kinds(self) -> list[FrameKind]:
        return [frame.kind for frame in self.receive()]

    @property
    def close_reason(self) -> str:
        """The reason why the node closed the link, or an empty string if it is open."""
        return self.events[-1].reason if isinstance(self.events[-1], Broken) else ""

"""A seeded generator of peer messages that decode correctly but have nonsensical contents.

It mutates the examples in docs/internals/protocol. The messages contain only the test's own addresses, because a node
may dial an address that it finds in a message.
"""

from __future__ import annotations

import random
import re
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgpack

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.key import NODE_ID_SIZE
from p2pmods.protocol.identity.records import Endpoint, open_record
from p2pmods.protocol.roles.messages import DialBack
from p2pmods.protocol.wire.codec import decode, encode, field_types
from tests.fuzz_requests import PATHS, TEXTS, VERSIONS
from tests.protocol.documented_messages import EXAMPLES, messages
from tests.world import WIDGET

if TYPE_CHECKING:
    from collections.abc import Sequence

MAX_ATTEMPTS: Final = 20
NUMBERS: Final = (0, 1, 2, 7, 8, 64, 255, 256, 2**31, 2**32, 2**48, 2**63 - 1, 2**63, 2**64 - 1)
_VERSIONED: Final = re.compile(r"[^@]+@v[^@]+")
MESSAGES: Final = messages()
NAMES: Final = sorted(MESSAGES)


@dataclass
class MessageFuzzer:
    """Generates mutated messages.

    `nodes` are node IDs, and `records` are signed node records, starting with the sender's. `endpoints` are the only
    addresses that may appear in messages. `known` are keys, hashes and tokens that the nodes recognize.
    """

    seed: int
    nodes: Sequence[str]
    records: Sequence[bytes]
    endpoints: Sequence[Endpoint]
    known: Sequence[bytes]
    _random: random.Random = field(init=False)

    def __post_init__(self) -> None:
        self._random = random.Random(self.seed)
        self._examples = {item.name: msgpack.unpackb(item.data) for item in EXAMPLES if item.language == "hex"}

    def next(self, name: str | None = None) -> Any:
        """Return a message of the type `name`, or of a random type."""
        name = name or self._random.choice(NAMES)
        for _ in range(MAX_ATTEMPTS):
            mutation_rate = self._random.choice((0.02, 0.1, 0.3))
            try:
                mutated = decode(self._encode_mutated(name, mutation_rate))
                if not isinstance(mutated, DialBack):
                    encode(mutated)
                    return mutated
            except (MalformedData, ValueError, OverflowError):
                continue  # The codec would reject this message.
            return DialBack(self._random.choice(self.endpoints).port)
        return decode(self._encode_mutated(name, 0))

    def _encode_mutated(self, name: str, mutation_rate: float) -> bytes:
        number, *values = self._examples[name]
        fields = list(field_types(MESSAGES[name]))
        return bytes(msgpack.packb([number, *map(partial(self._field, mutation_rate), fields, values)]))

    def _field(self, mutation_rate: float, name: str, value: Any) -> Any:
        return self._mutate(self.records[0] if name == "record" and value is not None else value, mutation_rate)

    def _mutate(self, value: Any, mutation_rate: float) -> Any:
        """Return an example value with some parts changed at random, and with every address replaced."""
        choose, is_changed = self._random.choice, self._random.random() < mutation_rate
        if isinstance(value, list):
            if list(map(type, value)) == [str, int] and len(value[0]) != NODE_ID_SIZE:
                endpoint = choose(self.endpoints)
                return [endpoint.host, endpoint.port]
            mutated = [self._mutate(item, mutation_rate) for item in value]
            return (
                choose(([], mutated * 2, mutated[:1], mutated[::-1], mutated + mutated[:1]))
                if is_changed
                else mutated
            )
        if isinstance(value, bytes):
            if _is_record(value):
                return choose((self.records[0], choose(self.records)))
            if is_changed:
                return choose((self._random.randbytes(len(value)), bytes(len(value)), b"", None))
            return choose([item for item in self.known if len(item) == len(value)] or [value])
        if isinstance(value, str):
            return choose([*PATHS, *VERSIONS, *TEXTS, *self.nodes, f"{WIDGET}"]) if is_changed else self._name(value)
        if isinstance(value, bool) or value is None:
            return choose((True, False, None, 0, bytes(16), bytes(32))) if is_changed else value
        return choose((*NUMBERS, value + 1, None)) if is_changed else value

    def _name(self, value: str) -> str:
        """Replace a node ID, module path or version from an example with one that exists in this test."""
        if len(value) == NODE_ID_SIZE:
            return self._random.choice(self.nodes)
        version = self._random.choice((WIDGET.version, WIDGET.version, "v1.0.9"))
        if _VERSIONED.fullmatch(value):
            return f"{WIDGET.path}@{version}{'/go.mod' * value.endswith('/go.mod')}"
        return version if value.startswith("v1") else WIDGET.path if "/" in value else value


def _is_record(value: bytes) -> bool:
    try:
        open_record(value)
    except MalformedData:
        return False
    return True

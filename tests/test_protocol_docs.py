"""Checks docs/internals/protocol against the code: every message is documented, and every example round-trips."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import is_dataclass
from typing import Any, get_args, get_origin

import pytest

from p2pmods.base.errors import MalformedData
from p2pmods.protocol.identity.records import NodeRecord
from p2pmods.protocol.wire.codec import MAX_ELEMENTS, MAX_MESSAGE, decode, encode, field_types, registered, validators
from p2pmods.protocol.wire.frames import PREFACE, FrameDecoder, FrameKind, encode_frame
from tests.protocol.documented_messages import EXAMPLES, PAGES, Example, messages

ROW = re.compile(r"^\| (\d+) \| (\w+)", re.MULTILINE)


def test_documented_messages_round_trip() -> None:
    classes = messages()
    failures = []
    for _, name, data in (example for example in EXAMPLES if example.language == "hex"):
        try:
            message = decode(data)
            assert type(message) is classes.get(name)
            assert encode(message) == data
        except (AssertionError, MalformedData) as error:
            failures.append((name, error))
    assert failures == []


def test_every_message_has_an_example() -> None:
    assert set(messages()) - {example.name for example in EXAMPLES if example.language == "hex"} == set()


def test_every_message_has_a_row_with_its_number() -> None:
    rows = [(int(number), name) for page in PAGES for number, name in ROW.findall(page.read_text("utf-8"))]
    names = messages()
    defined = [(number, cls.__name__) for number, cls in registered().items() if cls.__name__ in names]
    assert sorted(rows) == sorted(defined)


@pytest.mark.parametrize("example", [e for e in EXAMPLES if e.language == "frame"], ids=lambda e: e.name)
def test_documented_frame_round_trips(example: Example) -> None:
    (frame,) = FrameDecoder().receive(PREFACE + example.data)
    assert frame.kind is FrameKind[example.name]
    assert encode_frame(*frame) == example.data


@pytest.mark.parametrize("kind", FrameKind)
def test_every_kind_of_frame_has_an_example(kind: FrameKind) -> None:
    assert kind.name in {example.name for example in EXAMPLES if example.language == "frame"}


def nested_parts(cls: type) -> set[type]:
    """Return `cls` and all the structures that are nested in its fields."""
    kinds = [kind for field in field_types(cls).values() for kind in types_in(field)]
    return {cls}.union(*(nested_parts(kind) for kind in kinds if is_dataclass(kind)))


def types_in(kind: Any) -> list[type]:
    """Return the types in an annotation, such as `X` and `tuple` for `tuple[X, ...] | None`."""
    inner = [found for argument in get_args(kind) for found in types_in(argument)]
    return [*inner, tuple] if get_origin(kind) is tuple else inner or [kind]


OUT_OF_BOUNDS = {
    int: [-1, 1 << 64],
    str: ["x" * MAX_MESSAGE],
    bytes: [bytes(MAX_MESSAGE)],
    tuple: [(None,) * MAX_ELEMENTS],
}


def has_bound(cls: type, name: str) -> bool:
    validator = dict(validators(cls)).get(name)
    for value in (value for kind in types_in(field_types(cls)[name]) for value in OUT_OF_BOUNDS.get(kind, [])):
        with suppress(ValueError, MalformedData):
            if validator is not None:
                validator(name, value)
            return False
    return True


def test_every_message_field_has_a_bound() -> None:
    classes = nested_parts(NodeRecord).union(*map(nested_parts, messages().values()))
    unbounded = {f"{cls.__name__}.{name}" for cls in classes for name in field_types(cls) if not has_bound(cls, name)}
    # An entry's payload can be larger than a message, because a document is sent as a body.
    assert unbounded - {"Entry.payload"} == set()


def test_message_names_are_unique() -> None:
    """The documentation identifies messages by their class name alone."""
    by_name = messages()
    defined = [cls for cls in registered().values() if cls.__module__.startswith("p2pmods.")]
    assert [cls for cls in defined if by_name[cls.__name__] is not cls] == []

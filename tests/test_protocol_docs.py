"""The examples in docs/protocol are what nodes send: each decodes to what it claims to be, and encodes to itself."""

from __future__ import annotations

import importlib
import pkgutil
import re
from pathlib import Path
from typing import Any, NamedTuple, get_args, get_origin

import attrs
import pytest

import p2pmods
from p2pmods.errors import MalformedData
from p2pmods.protocol.identity.records import NodeRecord
from p2pmods.protocol.wire.codec import MAX_ELEMENTS, MAX_MESSAGE, decode, encode, registered
from p2pmods.protocol.wire.frames import PREFACE, FrameDecoder, FrameKind, encode_frame

PAGES = sorted((Path(__file__).parents[1] / "docs" / "protocol").glob("*.md"))
FENCE = re.compile(r"^\*\*(\w+)\*\*\n\n```(hex|frame)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
ROW = re.compile(r"^\| (\d+) \| (\w+)", re.MULTILINE)


class Example(NamedTuple):
    what: str
    name: str
    data: bytes


def examples() -> list[Example]:
    texts = [page.read_text("utf-8") for page in PAGES]
    return [Example(what, name, bytes.fromhex(data)) for text in texts for name, what, data in FENCE.findall(text)]


def messages() -> dict[str, type]:
    """Every message of the product by name; those of tests and benchmarks are nobody's business."""
    for module in pkgutil.walk_packages(p2pmods.__path__, "p2pmods."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
    return {cls.__name__: cls for cls in registered().values() if cls.__module__.startswith("p2pmods.")}


EXAMPLES = examples()
MESSAGES = messages()


@pytest.mark.parametrize("example", [e for e in EXAMPLES if e.what == "hex"], ids=lambda e: e.name)
def test_a_message_in_the_documents_is_what_it_says(example: Example) -> None:
    message = decode(example.data)
    assert type(message) is MESSAGES[example.name]
    assert encode(message) == example.data


@pytest.mark.parametrize("name", sorted(MESSAGES))
def test_every_message_has_an_example(name: str) -> None:
    assert name in {example.name for example in EXAMPLES if example.what == "hex"}


def test_every_message_has_a_row_with_its_number() -> None:
    rows = [(int(number), name) for page in PAGES for number, name in ROW.findall(page.read_text("utf-8"))]
    ours = [(number, cls.__name__) for number, cls in registered().items() if cls.__name__ in MESSAGES]
    assert sorted(rows) == sorted(ours)


@pytest.mark.parametrize("example", [e for e in EXAMPLES if e.what == "frame"], ids=lambda e: e.name)
def test_a_frame_in_the_documents_is_what_it_says(example: Example) -> None:
    (frame,) = FrameDecoder().receive(PREFACE + example.data)
    assert frame.kind is FrameKind[example.name]
    assert encode_frame(*frame) == example.data


@pytest.mark.parametrize("kind", FrameKind)
def test_every_kind_of_frame_has_an_example(kind: FrameKind) -> None:
    assert kind.name in {example.name for example in EXAMPLES if example.what == "frame"}


def parts_of(cls: type) -> set[type]:
    """`cls`, and what its fields hold that has fields itself."""
    kinds = [kind for field in attrs.fields(attrs.resolve_types(cls)) for kind in kinds_of(field)]
    return {cls}.union(*(parts_of(kind) for kind in kinds if attrs.has(kind)))


def kinds_of(kind: Any) -> list[type]:
    """`X` and `tuple` for a field of type `tuple[X, ...] | None`."""
    if isinstance(kind, attrs.Attribute):
        return kinds_of(kind.type)
    inner = [found for argument in get_args(kind) for found in kinds_of(argument)]
    return [*inner, tuple] if get_origin(kind) is tuple else inner or [kind]


BEYOND = {int: [-1, 1 << 64], str: ["x" * MAX_MESSAGE], bytes: [bytes(MAX_MESSAGE)], tuple: [(None,) * MAX_ELEMENTS]}


@pytest.mark.parametrize(
    "cls", sorted(parts_of(NodeRecord).union(*map(parts_of, MESSAGES.values())), key=lambda cls: cls.__name__)
)
def test_every_field_of_what_peers_say_has_a_bound(cls: type) -> None:
    for field in attrs.fields(cls):
        for value in (value for kind in kinds_of(field) for value in BEYOND.get(kind, [])):
            with pytest.raises((ValueError, MalformedData)):
                field.validator(None, field, value)


def test_no_two_messages_have_one_name() -> None:
    """The documents name them by class alone."""
    names = [cls.__name__ for cls in registered().values() if cls.__module__.startswith("p2pmods.")]
    assert len(names) == len(set(names))

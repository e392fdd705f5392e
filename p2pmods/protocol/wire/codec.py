"""Defines and encodes the messages between nodes. Each is an attrs class with a unique number.

A message is a msgpack array of its number followed by its fields, in declaration order. A nested part is an array of
its fields.

Decoding is strict, because the input is untrusted. The length is checked before anything is decoded, and maps and
extension types are rejected. Types must match exactly: a number is not a string, and a bool is not a number. A value
outside its field's bounds invalidates the whole message, as does a missing or extra field. A number therefore always
means the same fields, and adding a field requires a new message number.
"""

from __future__ import annotations

import math
from functools import cache
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar, dataclass_transform, get_args, get_origin

import attrs
import msgpack
from cattrs import Converter

from p2pmods.base.errors import MalformedData, describe_error

if TYPE_CHECKING:
    from collections.abc import Callable, Sized

    Validator = Callable[[Any, attrs.Attribute[Any], Any], None]

    class _Measured(Sized, Protocol): ...


def size(length: int) -> Validator:
    """Return a validator that requires a length of exactly `length`. It accepts None, for optional fields."""

    def check(_: object, attribute: attrs.Attribute[Any], value: _Measured | None) -> None:
        if value is not None and len(value) != length:
            raise ValueError(f"{attribute.name} has length {len(value)}, not {length}")

    return check


def at_most(length: int) -> Validator:
    """Return a validator that requires a length of at most `length`. It accepts None, for optional fields."""

    def check(_: object, attribute: attrs.Attribute[Any], value: _Measured | None) -> None:
        if value is not None and len(value) > length:
            raise ValueError(f"{attribute.name} has length {len(value)}, more than {length}")

    return check


def each(max_length: int, check: Validator) -> list[Validator]:
    """Return validators that allow at most `max_length` elements, and apply `check` to each."""
    return [at_most(max_length), attrs.validators.deep_iterable(check)]


def between(low: int, high: int) -> Validator:
    """Return a validator that requires `low <= value <= high`. It accepts None, for optional fields."""

    def check(_: object, attribute: attrs.Attribute[Any], value: int | None) -> None:
        if value is not None and not low <= value <= high:
            raise ValueError(f"{attribute.name} is {value}, outside the range {low} to {high}")

    return check


MAX_MESSAGE: Final = 64 << 10  # bytes in one encoded message
# Elements in one array. msgpack allocates space for as many as the header declares before it reads them.
MAX_ELEMENTS: Final = 1024
MAX_INT: Final = (1 << 64) - 1  # the largest integer in msgpack

_SCALARS: Final = frozenset({int, str, bytes, bool, float})

T = TypeVar("T")

_converter = Converter(detailed_validation=False)
_by_number: dict[int, type] = {}
_numbers: dict[type, int] = {}


@dataclass_transform(frozen_default=True, field_specifiers=(attrs.field,))
def part(cls: type[T]) -> type[T]:
    """Declare a structure that can be nested in messages: a frozen class whose fields have types and validators."""
    return attrs.frozen(cls)


@dataclass_transform(frozen_default=True, field_specifiers=(attrs.field,))
def message(number: int) -> Callable[[type[T]], type[T]]:
    """Return a class decorator that declares the message with this number."""

    def register(cls: type[T]) -> type[T]:
        frozen = attrs.frozen(cls)
        if number in _by_number:
            raise ValueError(f"{_by_number[number].__name__} and {frozen.__name__} both have message number {number}")
        _by_number[number] = frozen
        _numbers[frozen] = number
        return frozen

    return register


def evolve(value: T, **changes: object) -> T:
    """Return a validated copy of a message or part, with some fields changed."""
    instance: Any = value  # type checkers cannot tell that the decorators above make attrs classes
    return attrs.evolve(instance, **changes)  # type: ignore[no-any-return]


def registered() -> dict[int, type]:
    """Return all message classes, by number."""
    return dict(_by_number)


def encode(msg: object) -> bytes:
    """Encode a message. Raises ValueError if it is too large for the peer to accept."""
    data: bytes = msgpack.packb([_numbers[type(msg)], *_fields(msg)])
    if len(data) > MAX_MESSAGE:
        raise ValueError(f"{type(msg).__name__} too large: {len(data)} bytes, more than {MAX_MESSAGE}")
    return data


def encode_part(value: object) -> bytes:
    """Encode a single part, for signing or storing."""
    data: bytes = msgpack.packb(_fields(value))
    return data


def decode(data: bytes | memoryview) -> Any:
    """Decode a message. Raises MalformedData for anything that `encode` would not produce."""
    number, *values = _unpack(data)
    cls = _by_number.get(number) if type(number) is int else None
    if cls is None:
        raise MalformedData("message", "unknown message type")
    return _structure(values, cls)


def decode_as(cls: type[T], data: bytes | memoryview) -> T:
    """Decode a message. Raises MalformedData unless it is an instance of `cls`."""
    found = decode(data)
    if not isinstance(found, cls):
        raise MalformedData("message", f"expected {cls.__name__}, got {type(found).__name__}")
    return found


def decode_part(cls: type[T], data: bytes | memoryview, max_size: int = MAX_MESSAGE) -> T:
    """Decode a part of type `cls` that `encode_part` produced. Raises MalformedData."""
    return _structure(_unpack(data, max_size), cls)


def _fields(value: Any) -> list[Any]:
    cls: type = type(value)
    values = [getattr(value, name) for name in _field_names(cls)]
    return [item if type(item) in _SCALARS else _plain(item) for item in values]


@cache
def _field_names(cls: Any) -> tuple[str, ...]:
    return tuple([field.name for field in attrs.fields(cls)])


def _plain(value: Any) -> Any:
    if type(value) is tuple:
        return [item if type(item) in _SCALARS else _plain(item) for item in value]
    return _fields(value) if attrs.has(type(value)) else value


def _unpack(data: bytes | memoryview, max_size: int = MAX_MESSAGE) -> list[Any]:
    if len(data) > max_size:
        raise MalformedData("message", f"too large: {len(data)} bytes, more than {max_size}")
    try:
        values = msgpack.unpackb(data, max_array_len=MAX_ELEMENTS, max_map_len=0, max_ext_len=0)
    except (ValueError, RecursionError, msgpack.UnpackException) as error:
        raise MalformedData("message", f"invalid or unsupported msgpack: {describe_error(error)}") from error
    if not isinstance(values, list) or not values:
        raise MalformedData("message", "expected an array of fields")
    return values


def _structure(values: list[Any], cls: type[T]) -> T:
    try:
        return _converter.structure(values, cls)
    except (TypeError, ValueError) as error:
        raise MalformedData("message", f"{cls.__name__}: {error}") from error


def _exactly(wanted: type) -> Callable[[object, object], Any]:
    def structure(value: object, _: object) -> object:
        if type(value) is not wanted:
            raise TypeError(f"expected {wanted.__name__}, got {type(value).__name__}")
        if wanted is float and not math.isfinite(value):  # type: ignore[arg-type]
            raise ValueError("float is not finite")
        return value

    return structure


def _tuple_hook(kind: Any) -> Callable[[object, object], tuple[Any, ...]]:
    (inner, _) = get_args(kind)
    structure_one = _converter.get_structure_hook(inner)

    def structure(value: object, _: object) -> tuple[Any, ...]:
        if type(value) is not list:
            raise TypeError(f"expected list, got {type(value).__name__}")
        return tuple([structure_one(item, inner) for item in value])

    return structure


def _is_tuple(kind: Any) -> bool:
    origin: Any = get_origin(kind)
    return origin is tuple


def _attrs_hook(cls: Any) -> Callable[[object, object], Any]:
    types = [field.type for field in attrs.fields(attrs.resolve_types(cls))]
    hooks = [(_converter.get_structure_hook(kind), kind) for kind in types]

    def structure(value: object, _: object) -> object:
        if type(value) is not list or len(value) != len(hooks):
            raise TypeError(f"expected {len(hooks)} fields for {cls.__name__}")
        return cls(*[hook(item, kind) for (hook, kind), item in zip(hooks, value, strict=True)])

    return structure


for _kind in _SCALARS:
    _converter.register_structure_hook(_kind, _exactly(_kind))
_converter.register_structure_hook_factory(attrs.has, _attrs_hook)
_converter.register_structure_hook_factory(_is_tuple, _tuple_hook)

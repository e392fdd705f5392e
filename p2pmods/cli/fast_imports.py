"""Speed up importing many modules, which is most of the startup time of a node or a command."""

from __future__ import annotations

import dataclasses
import gc
import sys
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from types import MethodType, ModuleType
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_GC_THRESHOLDS: Final = (1000, 1 << 30, 1 << 30)


@contextmanager
def fast_imports() -> Iterator[None]:
    """Make the imports in the block faster, without changing their results."""
    with _young_collections_only(), deferred_dataclass_methods():
        yield


@contextmanager
def _young_collections_only() -> Iterator[None]:
    """Let the garbage collector scan the objects created in the block once, and exempt them from later collections.

    Importing creates a few hundred thousand permanent objects, and scanning them repeatedly takes 7% of the time.
    Without any scan, their garbage would stay.
    """
    thresholds = gc.get_threshold()
    if thresholds[1] == _GC_THRESHOLDS[1]:  # An enclosing block has set them already.
        yield
        return
    gc.set_threshold(*_GC_THRESHOLDS)
    try:
        yield
    finally:
        gc.freeze()
        gc.set_threshold(*thresholds)


def import_structlog() -> None:
    """Import structlog, but load asyncio, which takes 1.5 MB, only if one of structlog's async methods uses it."""
    stand_in = ModuleType("asyncio")

    def withdraw() -> None:
        if sys.modules.get("asyncio") is stand_in:
            del sys.modules["asyncio"]

    def get_attribute(name: str) -> object:
        withdraw()
        return getattr(import_module("asyncio"), name)

    vars(stand_in)["__getattr__"] = get_attribute
    sys.modules.setdefault("asyncio", stand_in)
    try:
        import_module("structlog")
    finally:
        withdraw()


@contextmanager
def deferred_dataclass_methods() -> Iterator[None]:
    """Compile each method of the dataclasses defined in the block when it is first used, which most never are.

    Python 3.11 and 3.12 compile six methods for each frozen dataclass one by one, which takes a quarter of the time.
    They get only security fixes, so the private functions that do this are stable. Later versions are left alone.
    """
    namespace = vars(dataclasses)
    if sys.version_info >= (3, 13) or isinstance(namespace["_init_fn"], partial):  # An enclosing block is active.
        yield
        return
    namespace.update(_REPLACEMENTS)
    try:
        yield
    finally:
        namespace.update(_ORIGINALS)


class _DeferredMethod:
    """A descriptor that replaces itself with the compiled method, so later calls cost nothing extra.

    `builder` names the function of `dataclasses` that compiles the method from `arguments`.
    """

    __slots__ = ("_arguments", "_builder")

    def __init__(self, builder: str, *arguments: object, **last_argument: object) -> None:
        self._builder = builder
        self._arguments = (*arguments, *last_argument.values())

    def __get__(self, instance: object, owner: type) -> Any:
        function = _ORIGINALS[self._builder](*self._arguments)
        for cls in owner.__mro__:
            if vars(cls).get(function.__name__) is self:
                function.__qualname__ = f"{cls.__qualname__}.{function.__name__}"
                setattr(cls, function.__name__, function)
        return function if instance is None else MethodType(function, instance)


class _Frozen:
    """The methods that all frozen dataclasses share. Python's own keep a second copy of each class with slots."""

    def __setattr__(self, name: str, value: object) -> None:
        _check_mutable(type(self), name, "assign to")
        object.__setattr__(self, name, value)

    def __delattr__(self, name: str) -> None:
        _check_mutable(type(self), name, "delete")
        object.__delattr__(self, name)


def _check_mutable(cls: Any, name: str, action: str) -> None:
    """Raise FrozenInstanceError, unless `name` is an attribute that an ordinary subclass has added."""
    if "__dataclass_fields__" in vars(cls) or name in cls.__dataclass_fields__:
        raise dataclasses.FrozenInstanceError(f"cannot {action} field {name!r}")


_REPLACEMENTS: Final[dict[str, Any]] = {
    **{builder: partial(_DeferredMethod, builder) for builder in ("_init_fn", "_repr_fn", "_cmp_fn", "_hash_fn")},
    "_frozen_get_del_attr": lambda *_: (_Frozen.__setattr__, _Frozen.__delattr__),
}
_ORIGINALS: Final[dict[str, Any]] = {name: vars(dataclasses).get(name) for name in _REPLACEMENTS}

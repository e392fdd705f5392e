"""Speed up importing many modules, which is most of the startup time of a node or a command."""

from __future__ import annotations

import dataclasses
import gc
import sys
from contextlib import contextmanager
from functools import cached_property, partial
from types import MethodType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import FunctionType


@contextmanager
def fast_imports() -> Iterator[None]:
    """Make the imports in the block faster, without changing their results."""
    with _paused_gc(), deferred_dataclass_methods():
        yield


@contextmanager
def _paused_gc() -> Iterator[None]:
    """Pause the garbage collector, and exempt the objects created in the block from later collections.

    Importing creates a few hundred thousand permanent objects, and scanning them repeatedly takes 7% of the time.
    """
    if not gc.isenabled():  # An enclosing block has paused it already.
        yield
        return
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@contextmanager
def deferred_dataclass_methods() -> Iterator[None]:
    """Compile each method of the dataclasses defined in the block when it is first used, which most never are.

    Python 3.11 and 3.12 compile six methods for each frozen dataclass one by one, which takes a quarter of the time.
    They get only security fixes, so the private function that does this is stable. Later versions are left alone.
    """
    create: Any = vars(dataclasses).get("_create_fn")
    if sys.version_info >= (3, 13) or isinstance(create, partial):  # An enclosing block has replaced it already.
        yield
        return
    vars(dataclasses)["_create_fn"] = partial(_DeferredMethod, create)
    try:
        yield
    finally:
        vars(dataclasses)["_create_fn"] = create


class _DeferredMethod:
    """A descriptor that replaces itself with the compiled method, so later calls cost nothing extra."""

    def __init__(self, create: Callable[..., FunctionType], name: str, *arguments: Any, **options: Any) -> None:
        self.__name__ = name
        self._create = partial(create, name, *arguments, **options)

    @cached_property
    def _function(self) -> FunctionType:
        return self._create()

    def __get__(self, instance: object, owner: type) -> Any:
        for cls in owner.__mro__:
            if vars(cls).get(self.__name__) is self:
                self._function.__qualname__ = f"{cls.__qualname__}.{self.__name__}"
                setattr(cls, self.__name__, self._function)
        return self._function if instance is None else MethodType(self._function, instance)

    def __call__(self, instance: object) -> Any:
        """Call the method directly, as the wrapper that `dataclasses` puts around `__repr__` does."""
        return self._function(instance)

"""Runs the file of an adapter, finds its functions, and describes its errors, in a proxy or in a child process."""

from __future__ import annotations

import importlib
import inspect
import sys
from collections.abc import Callable, Mapping
from functools import partial
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path
from traceback import walk_tb
from types import ModuleType
from typing import Any

import attrs
import outcome

from meshd.errors import ConfigError, first_error
from meshd.policy.adapters.watchdog import AdapterTimeout
from meshd.text import NotText, read_text
from meshd.units import SECONDS

LIBRARIES = "lib"
"""The directory for libraries, next to the files of adapters."""
LOAD_TIMEOUT = 10 * SECONDS
"""The time limit for loading a file. It is long, because libraries may need time."""
_NEEDS_ASYNCIO = "asyncio needs async def, and threaded: true in the Adapter"
_EVENT_LOOP_HINTS = {
    "no running event loop": _NEEDS_ASYNCIO,
    "unrecognized yield message": _NEEDS_ASYNCIO,
    "must be called from async context": "a threaded filter must use asyncio instead of Trio",
}
"""By the text of an error, because asyncio and Trio have no exception types for this."""


@attrs.frozen(eq=False)
class Code:
    """The functions of an adapter."""

    request: Callable[..., Any]
    response: Callable[..., Any] | None
    request_waits: bool
    response_waits: bool
    setup: Callable[[], Any] | None
    teardown: Callable[[], Any] | None

    @property
    def edits_answers(self) -> bool:
        """Whether ``response`` also gets the answers of ``request``."""
        return self.response is not None and not (self.request_waits or self.response_waits)


def new_module(name: str, origin: str) -> ModuleType:
    """An empty module. Classes find theirs in ``sys.modules``, from which the caller must remove it."""
    module = ModuleType(name)
    module.__file__ = origin
    sys.modules[name] = module
    return module


def execute(module: ModuleType, source: bytes) -> None:
    """Run the content of the module's file."""
    path = Path(str(module.__file__))
    for directory in (path.with_name(LIBRARIES), path.parent):
        if str(directory) not in sys.path:
            sys.path.append(str(directory))
    # A missing library may have been installed since the last attempt.
    importlib.invalidate_caches()
    exec(compile(read_text(source), path, "exec"), module.__dict__)  # noqa: S102 - that is what an adapter is


def find_code(module: ModuleType, name: str, settings: Mapping[str, str | int]) -> Code:
    """The functions of a module. This creates the instance of a class."""
    origin = str(module.__file__)
    adapter, settings = getattr(module, name, None), dict(settings)
    if adapter is None:
        raise ConfigError(f"has no function or class {name!r}", origin=origin)
    if not callable(adapter):
        raise ConfigError(f"{name} is neither a function nor a class", origin=origin)
    instance = _with_settings(adapter, settings)() if inspect.isclass(adapter) else None
    setup, teardown = (
        getattr(instance, each, getattr(module, each, None)) for each in ("setup_filter", "teardown_filter")
    )
    hooks = (setup and _with_settings(setup, settings), teardown)
    if instance is None:
        function = (lambda request: adapter(request, settings)) if _accepts_arguments(adapter, 2) else adapter
        return Code(function, None, is_async(adapter), False, *hooks)  # noqa: FBT003 - it has no response method
    request, response = getattr(instance, "request", None), getattr(instance, "response", None)
    if not callable(request):
        raise ConfigError(f"the class {name} has no method request(self, request)", origin=origin)
    return Code(request, response if callable(response) else None, is_async(request), is_async(response), *hooks)


def describe_load_error(error: BaseException, origin: str) -> str:
    """Explain whatever ``execute`` and ``find_code`` raise."""
    if isinstance(error, ConfigError):
        return str(error)
    if isinstance(error, NotText):
        return f"{origin}: {error}"
    if isinstance(error, AdapterTimeout):
        return f"{origin}: did not load within {LOAD_TIMEOUT:g} s"
    if isinstance(error, SyntaxError):
        return f"{error.filename or origin}:{error.lineno}: {error.msg}"
    problem = f"{origin}: raised {describe_adapter_error(error, origin)}"
    if isinstance(error, ImportError):
        problem += _library_hint(Path(origin).with_name(LIBRARIES))
    return problem


def _library_hint(directory: Path) -> str:
    """Python ignores compiled modules for other versions or systems, so its own error does not name the cause."""
    suffix = EXTENSION_SUFFIXES[0]
    for path in directory.glob("*/*.cpython-*.so"):
        if not path.name.endswith(suffix):
            return f"; {path} is for another Python or system: install libraries for {suffix.split('.')[1]}"
    return ""


def is_async(function: object) -> bool:
    """Whether this is an ``async`` function, or an object with such a ``__call__``."""
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def _with_settings(function: Callable[..., Any], settings: Mapping[str, str | int]) -> Callable[[], Any]:
    return partial(function, settings) if _accepts_arguments(function, 1) else function


def _accepts_arguments(function: Callable[..., Any], arguments: int) -> bool:
    try:
        inspect.signature(function).bind(*range(arguments))
    except (TypeError, ValueError):
        return False
    return True


def describe_adapter_error(error: BaseException, origin: str) -> str:
    """An exception of an adapter, with the line in its file."""
    error = first_error(error)
    lines = [line for frame, line in walk_tb(error.__traceback__) if frame.f_code.co_filename == origin]
    where = f" (line {lines[-1]})" if lines else ""
    text = text_of(error)
    hint = next((f"; {hint}" for part, hint in _EVENT_LOOP_HINTS.items() if part in text), "")
    return f"{type(error).__name__}: {text:.250}{where}{hint}"


def text_of(value: object, convert: Callable[[object], str] = str) -> str:
    """One line about an object of an adapter, even if its own conversion fails."""
    result = outcome.capture(convert, value)
    text = type(value).__name__ if isinstance(result, outcome.Error) else result.unwrap()
    return " ".join(text.encode("utf-8", "replace").decode().split())

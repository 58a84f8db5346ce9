"""Loads the Python code of an adapter, and loads it again when its file changes."""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Callable, Mapping
from itertools import count
from pathlib import Path
from time import perf_counter
from traceback import walk_tb
from types import ModuleType
from typing import Any

import attrs

from meshd.errors import ConfigError, describe_os_error
from meshd.policy.adapters.watchdog import AdapterTimeout, Watchdog
from meshd.text import NotText, read_text
from meshd.units import SECONDS

log = logging.getLogger(__name__)

CHECK_INTERVAL = 1 * SECONDS
LOAD_TIMEOUT = 10 * SECONDS
"""The time limit for loading a file. It is long, because libraries may need time."""
MAX_FILE_SIZE = 1024 * 1024
"""The maximum size of a file in bytes."""
_numbers = count(1)


@attrs.frozen(eq=False)
class Code:
    """The functions of an adapter."""

    request: Callable[..., Any]
    response: Callable[..., Any] | None
    waits: bool
    response_waits: bool = False


class Source:
    """The file of one adapter.

    It continues to exist when the configuration changes, and checks for changes once a second.
    """

    def __init__(
        self, folder: str, file: str, name: str, settings: Mapping[str, str | int], watchdog: Watchdog
    ) -> None:
        self._path = Path(folder) / file if folder else None
        self._name = name
        self._settings = settings
        self._watchdog = watchdog
        self.code: Code | None = None
        self._module = ""
        self._waits: bool | None = None
        self.problem = "" if folder else "this proxy has no directory for adapters; start it with --adapters DIR"
        self._file_stamp: tuple[int, int] | None = None
        self._next_check = 0.0

    @property
    def origin(self) -> str:
        """The file name in tracebacks."""
        return str(self._path or "")

    def current_code(self, now: float) -> Code | None:
        """The code; None if there is none, and then ``problem`` has the reason. ``now``: the seconds of any clock."""
        if now >= self._next_check and self._path is not None:
            self._next_check = now + CHECK_INTERVAL
            self._reload(self._path)
        return self.code

    def disable(self, reason: str) -> None:
        """Stop using the code until its file changes."""
        log.error(
            "the proxy does not call an adapter until its file changes", extra={"file": self.origin, "error": reason}
        )
        self.code, self.problem = None, reason
        # The data of the code is deleted with its module.
        sys.modules.pop(self._module, None)

    def _reload(self, path: Path) -> None:
        try:
            status = path.stat()
            stamp = (status.st_mtime_ns, status.st_size)
            if stamp == self._file_stamp:
                return
            self._file_stamp = stamp
            code = self._load(path)
        except (OSError, ConfigError) as error:
            reason = f"{path}: {describe_os_error(error)}" if isinstance(error, OSError) else str(error)
            self._fail(reason)
            return
        if self._waits not in {None, code.waits}:
            self._fail(f"{path}: the function changed between async and not async; restart the proxy to load it")
            return
        log.info("adapter loaded", extra={"file": str(path), "function": self._name})
        self._waits = code.waits
        self.code, self.problem = code, ""

    def _fail(self, problem: str) -> None:
        if problem != self.problem:
            suffix = "; the previous code remains active" if self.code is not None else ""
            log.error("cannot load an adapter%s", suffix, extra={"error": problem})
        self.problem = problem

    def _load(self, path: Path) -> Code:
        """Run the file.

        Raises:
            ConfigError: the file fails, or has no function or class with this name.
        """
        origin = str(path)
        module = ModuleType(f"meshd_adapter_{next(_numbers)}")
        module.__file__ = origin
        # Classes find their module by its name. Afterwards either the failed module or the previous one is removed.
        unneeded = module.__name__
        sys.modules[unneeded] = module
        if str(path.parent) not in sys.path:
            sys.path.append(str(path.parent))
        self._watchdog.begin(LOAD_TIMEOUT, perf_counter())
        try:
            with path.open("rb") as file:
                source = file.read(MAX_FILE_SIZE + 1)
            if len(source) > MAX_FILE_SIZE:
                raise ConfigError(f"has more than {MAX_FILE_SIZE} bytes", origin=origin)  # noqa: TRY301 - as ``_find``
            exec(compile(read_text(source), origin, "exec"), module.__dict__)  # noqa: S102 - that is what an adapter is
            code = self._find(module, origin)
        except (ConfigError, OSError, KeyboardInterrupt):
            raise
        except NotText as error:
            raise ConfigError(str(error), origin=origin) from error
        except AdapterTimeout:
            raise ConfigError(f"did not load within {LOAD_TIMEOUT:g} s", origin=origin) from None
        except SyntaxError as error:
            raise ConfigError(f"{error.msg}", origin=f"{origin}:{error.lineno}") from error
        except (Exception, SystemExit) as error:
            raise ConfigError(f"raised {describe_adapter_error(error, origin)}", origin=origin) from error
        else:
            unneeded, self._module = self._module, module.__name__
            return code
        finally:
            self._watchdog.end()
            sys.modules.pop(unneeded, None)

    def _find(self, module: ModuleType, origin: str) -> Code:
        adapter = getattr(module, self._name, None)
        if adapter is None:
            raise ConfigError(f"has no function or class {self._name!r}", origin=origin)
        if inspect.isclass(adapter):
            arguments = (dict(self._settings),) if _accepts_arguments(adapter, 1) else ()
            instance: object = adapter(*arguments)
            request, response = getattr(instance, "request", None), getattr(instance, "response", None)
            if not callable(request):
                raise ConfigError(f"the class {self._name} has no method request(self, request)", origin=origin)
            if not inspect.iscoroutinefunction(response):
                return Code(request, response, inspect.iscoroutinefunction(request))
            return Code(_as_async(request), response, waits=True, response_waits=True)
        if not callable(adapter):
            raise ConfigError(f"{self._name} is neither a function nor a class", origin=origin)
        waits = inspect.iscoroutinefunction(adapter)
        if not _accepts_arguments(adapter, 2):
            return Code(adapter, None, waits)
        settings = dict(self._settings)
        return Code(lambda request: adapter(request, settings), None, waits)


def _as_async(function: Callable[..., Any]) -> Callable[..., Any]:
    async def call(request: object) -> Any:
        return function(request)

    return function if inspect.iscoroutinefunction(function) else call


def _accepts_arguments(function: Callable[..., Any], arguments: int) -> bool:
    try:
        inspect.signature(function).bind(*range(arguments))
    except (TypeError, ValueError):
        return False
    return True


def describe_adapter_error(error: BaseException, origin: str) -> str:
    """An exception of an adapter, with the line in its file."""
    lines = [line for frame, line in walk_tb(error.__traceback__) if frame.f_code.co_filename == origin]
    where = f" (line {lines[-1]})" if lines else ""
    return f"{type(error).__name__}: {error}{where}"[:300]

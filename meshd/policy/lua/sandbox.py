"""Runs a script in LuaJIT, without access to files, processes or Python objects, and with limits.

``sandbox.lua`` builds the environment of the script. It reaches Python through two functions. One searches texts, and
the other calls the methods of the API by their numbers. A method returns plain values, an ``Object`` or a ``Wait``, or
it raises ``ScriptError`` or ``ScriptAborted``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from importlib.resources import files
from typing import Any, Final, Protocol

import attrs

from meshd.optional import LUA_LIBRARY, library_problem
from meshd.policy.lua.search import find_matches
from meshd.units import MIB

with suppress(ImportError):
    from lupa.luajit21 import LuaError, LuaRuntime

MAX_INSTRUCTIONS: Final = 10_000_000
"""Instructions between two waits of a script. They need about 0.1 s; a check of a token in Lua needs 1 % of them."""
MAX_CPU_TIME: Final = 0.5
"""Processor time between two waits, for instructions that copy or search long strings."""
BODY_PER_BUDGET: Final = 256 * 1024
"""For each such part of the body that it has read, a script gets the instructions and the time once more."""
MAX_BUDGETS: Final = 5
MAX_MEMORY: Final = 32 * MIB
"""The memory of a script for all its requests, with garbage. It may keep half of this."""

MISSING_GLOBALS: Final = (
    *("debug", "dofile", "ffi", "getfenv", "io", "jit", "load", "loadfile", "loadstring", "module", "newproxy"),
    *("package", "setfenv", "string.dump"),
    *("os.execute", "os.exit", "os.getenv", "os.remove", "os.rename", "os.setlocale", "os.tmpname"),
)
"""The parts of Envoy's Lua that scripts do not get."""

_DONE, _FAILED, _STOPPED, _WAITS, _OBJECT = range(5)
"""The same numbers as in ``sandbox.lua``."""
_TOO_LARGE: Final = f"it needs more than {MAX_MEMORY // 2 // MIB} MiB of memory"
_LIMITS: Final = {
    b"instructions": MAX_INSTRUCTIONS,
    b"seconds": MAX_CPU_TIME,
    b"kept_kib": MAX_MEMORY // 2 // 1024,
    b"too_long": b"it runs too many instructions without a wait",
    b"too_slow": b"it needs too much processor time without a wait",
    b"too_large": _TOO_LARGE.encode(),
}


class ScriptError(Exception):
    """An error that the script also has in Envoy. The script can catch it; otherwise the request continues."""


class ScriptAborted(Exception):
    """The script cannot continue, although it could in Envoy. Its decision is unknown, so the request is refused."""


@attrs.frozen
class Object:
    """An object of the API, by its name."""

    name: str


@attrs.frozen
class Wait:
    """The script waits for the result of a function."""

    result: Callable[[], Awaitable[object]] | None
    """None if the caller of the sandbox knows what follows."""


class Run(Protocol):
    """One call of ``envoy_on_request`` (side 0) or ``envoy_on_response`` (side 1)."""

    side: int
    data: bytes | None
    """The body or the chunk that the script has read."""


Api = Mapping[str, Mapping[str, Callable[..., object] | Object]]
"""The methods of each object. A method gets the run and the arguments. The script begins with the object ``handle``."""


def _deny(*_: object) -> None:
    raise AttributeError("scripts cannot use Python objects")


def _runtime() -> Any:
    if problem := library_problem(LUA_LIBRARY):
        raise ScriptAborted(f"it {problem}")
    return LuaRuntime(
        encoding=None,
        register_eval=False,
        register_builtins=False,
        unpack_returned_tuples=True,
        attribute_filter=_deny,
        max_memory=MAX_MEMORY,
    )


def syntax_error(code: str) -> str:
    """The reason why a script does not compile, or "". The script does not run."""
    check = _runtime().eval(b'function(code) return (select(2, load(code, "=script", "t"))) end')
    return _text(check(code.encode("utf-8", "replace")) or b"")


def _text(value: bytes) -> str:
    return value.decode("utf-8", "replace")


class Sandbox:
    """One script with its global variables.

    Raises:
        ScriptError: the code outside the functions fails.
        ScriptAborted: this code reaches a limit, or lupa is missing.
    """

    def __init__(self, code: str, api: Api, seed: float) -> None:
        self._lua = lua = _runtime()
        self._methods: list[Callable[..., object]] = []
        self._forgotten: list[int] = []
        self._run: Run | None = None
        self._wait = Wait(None)
        self.full = False
        """Whether the script keeps too much memory. Only a new sandbox can then run it."""
        members = {
            name.encode(): {key.encode(): self._register(each) for key, each in methods.items()}
            for name, methods in api.items()
        }
        folder = files("meshd.policy.lua")
        load, self._start, self._proceed, self._forget, self._has_room = lua.execute(
            (folder / "sandbox.lua").read_bytes(),
            self._call,
            lua.table_from(members, recursive=True),
            lua.table_from(_LIMITS),
            lua.table_from([each.encode() for each in MISSING_GLOBALS]),
            lua.compile((folder / "patterns.lua").read_bytes(), name="=patterns"),
            self._search,
            name="=sandbox",
        )
        try:
            outcome, reason, *self.sides = load(code.encode("utf-8", "replace"), seed)
        except LuaError:
            raise ScriptAborted(_TOO_LARGE) from None
        if outcome != _DONE:
            raise (ScriptError if outcome == _FAILED else ScriptAborted)(_text(reason))

    def _register(self, member: Callable[..., object] | Object) -> int | bytes:
        if isinstance(member, Object):
            return member.name.encode()
        self._methods.append(member)
        return len(self._methods) - 1

    def _search(self, text: bytes, regex: bytes, start: int, count: int, anchored: object) -> object:
        return self._lua.table_from(find_matches(text, regex, start, count, anchored=bool(anchored)))

    def start(self, run: Run) -> Wait | None:
        """Run a function of the script until it ends (None) or waits.

        Raises:
            ScriptError: the script failed.
            ScriptAborted: the script reached a limit, or needs something that meshd does not have.
        """
        self._make_room()
        return self._enter(self._start, run)

    def resume(self, run: Run, result: object) -> Wait | None:
        """Continue after a wait. Returns and raises as ``start``."""
        self._make_room()
        return self._enter(self._proceed, run, *self._encode(result))

    def forget(self, run: Run) -> None:
        """End a run that waits. The garbage collector may call this at any time, so Lua learns it later."""
        self._forgotten.append(id(run))

    def _make_room(self) -> None:
        # Outside a call of Lua, a failed allocation would end the process.
        lua = self._lua
        while self._forgotten:
            self._forget(self._forgotten.pop())
        if lua.get_memory_used() > MAX_MEMORY // 2:
            lua.set_max_memory(0)
            self.full = not self._has_room()
            lua.set_max_memory(MAX_MEMORY)
            if self.full:
                raise ScriptAborted(_TOO_LARGE)

    def _enter(self, function: Callable[..., Any], run: Run, *arguments: object) -> Wait | None:
        self._run = run
        try:
            budgets = min(1 + len(run.data or b"") / BODY_PER_BUDGET, MAX_BUDGETS)
            outcome = function(id(run), run.side, budgets, *arguments)
        except LuaError:
            raise ScriptAborted(_TOO_LARGE) from None
        finally:
            self._run = None
        if outcome == _DONE:
            return None
        if outcome == _WAITS:
            wait, self._wait = self._wait, Wait(None)
            return wait
        raise (ScriptError if outcome[0] == _FAILED else ScriptAborted)(_text(outcome[1]))

    def _call(self, number: int, side: int, *arguments: object) -> tuple[object, ...]:
        run = self._run
        if run is None or run.side != side:
            return _FAILED, b"object used outside of proper scope"
        try:
            result = self._methods[number](run, *arguments)
        except ScriptError as error:
            return _FAILED, str(error).encode()
        except ScriptAborted as error:
            return _STOPPED, str(error).encode()
        return (_DONE,) if result is None else self._encode(result)

    def _encode(self, result: object) -> tuple[object, ...]:
        if type(result) is bytes:
            return _DONE, result
        if isinstance(result, Object):
            return _OBJECT, result.name.encode()
        if isinstance(result, Wait):
            self._wait = result
            return (_WAITS,)
        values = () if result is None else result if isinstance(result, tuple) else (result,)
        return _DONE, *map(self._value, values)

    def _value(self, value: object) -> object:
        """Convert a value to one of Lua. No other Python object may reach the script."""
        if isinstance(value, str):
            return value.encode("utf-8", "surrogateescape")
        if isinstance(value, Mapping):
            return self._lua.table_from({self._value(key): self._value(each) for key, each in value.items()})
        if isinstance(value, (list, tuple)):
            return self._lua.table_from([self._value(each) for each in value])
        if type(value) is int:
            return float(value)
        return value if type(value) in (bytes, float, bool) else None

"""What a script can reach, and its limits."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lupa.luajit21 import LuaRuntime

from meshd.policy.lua import sandbox
from meshd.policy.lua.sandbox import MISSING_GLOBALS, Sandbox, ScriptAborted, ScriptError, Wait
from meshd.policy.lua.search import find_matches


class Call:
    side = 0
    data = None

    def __init__(self) -> None:
        self.said: list[object] = []


def _raise(_call: Call) -> None:
    raise LookupError("a bug")


API = {
    "handle": {
        "say": lambda call, *values: call.said.extend(values),
        "object": lambda call: (call, [call], {"a": call}),
        "bug": _raise,
        "wait": lambda _call: Wait(None),
    }
}


def loaded(body: str) -> Sandbox:
    return Sandbox(f"function envoy_on_request(h) {body} end", API, 0.5)


def said(body: str) -> list[object]:
    call = Call()
    assert loaded(body).start(call) is None
    return call.said


@pytest.fixture
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sandbox._LIMITS, b"instructions", 200_000)
    monkeypatch.setitem(sandbox._LIMITS, b"seconds", 0.03)


@pytest.mark.parametrize("name", [*MISSING_GLOBALS, "require"])
def test_a_missing_function_stops_the_script_also_in_pcall(name: str) -> None:
    with pytest.raises(ScriptAborted, match="which meshd does not have"):
        said(f"pcall(function() {name}('x') end) h:say('continued')")


def test_the_environment_has_only_known_names() -> None:
    names = said("for name in pairs(_G) do h:say(name) end")
    safe = """_G _VERSION EnvoyTimestampResolution assert bit collectgarbage coroutine envoy_on_request error gcinfo
        getmetatable ipairs math next os pairs pcall print rawequal rawget rawlen rawset require select setmetatable
        string table tonumber tostring type unpack xpcall"""
    assert {name.decode() for name in names} == {*safe.split(), *(each for each in MISSING_GLOBALS if "." not in each)}
    assert said("h:say(getmetatable(h), getmetatable('').__index == string, require('os') == os)") == [False, 1, 1]


def test_bytecode_is_not_loaded() -> None:
    with pytest.raises(ScriptError, match="mode"):
        Sandbox("\x1bLJ\x02", API, 0.5)


def test_no_python_object_reaches_a_script() -> None:
    assert said("local a, b, c = h:object() h:say(type(a), type(b[1]), type(c.a))") == [b"nil"] * 3
    call = Call()
    with pytest.raises((LookupError, ScriptAborted)):
        loaded("local ok, problem = pcall(h.bug, h) h:say(problem)").start(call)
    assert not call.said


FOREVER = "function() while true do end end"


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize(
    "body",
    [
        "while true do end",
        "::again:: goto again",
        "local function f() return f() end f()",
        f"while true do pcall({FOREVER}) end",
        f"xpcall({FOREVER}, {FOREVER})",
        f"xpcall(error, {FOREVER})",
        f"while true do coroutine.resume(coroutine.create({FOREVER})) end",
        f"pcall(coroutine.wrap({FOREVER}))",
        "while true do coroutine.wrap(function() end)() end",
        f"tostring(setmetatable({{}}, {{__tostring = {FOREVER}}}))",
        f"table.sort({{1, 2}}, {FOREVER})",
        "table.insert({}, -2^31, 1)",
        "table.move({}, 1, 2^31 - 2, 2)",
        "local t = {} for i = 30, 0, -1 do t[2^i] = 1 end while true do table.remove(t, 1) end",
        "('a'):rep(1000):find('.*.*.*.*%f[b]')",
        "('a'):rep(1000):match('.-.-.-.-%bxy')",
        "('a'):rep(60):find(('a?'):rep(60) .. ('a'):rep(60) .. 'b')",
        "while true do ('a'):rep(1e5):find('.-.-b') end",
        "local s = ('a'):rep(1e6) while true do s:find('^a*') end",
        "for _ in ('a'):rep(1000):gmatch('(.*)(.*)%1%2b') do end",
        "('('):rep(1e6):gsub('%b()', '')",
        "('a'):rep(1e6):gsub('', ('%0'):rep(1e4))",
        "('a'):rep(2e6):find(('a'):rep(1e6) .. 'b', 1, true)",
        "('a'):rep(1e6):find('[' .. ('b'):rep(1e4) .. 'a]*c')",
        "local s = ('a'):rep(1e6) while true do s:upper() end",
        "while true do string.rep('', 2^31 - 1) string.rep('', 2^31 - 1, '') end",
        "while true do collectgarbage() end",
        f"local function f() pcall(f) while true do pcall({FOREVER}) end end f()",
    ],
)
def test_a_script_cannot_run_for_long(body: str) -> None:
    call = Call()
    with pytest.raises(ScriptAborted, match=r"instructions|processor time"):
        loaded(f"do {body} end h:say('continued')").start(call)
    assert not call.said


@pytest.mark.parametrize(
    "body",
    [
        "('x'):rep(1e9)",
        "pcall(string.rep, 'x', 1e9)",
        "xpcall(string.rep, tostring, 'x', 1e9)",
        "coroutine.resume(coroutine.create(function() ('x'):rep(1e9) end))",
        "pcall(coroutine.wrap(function() ('x'):rep(1e9) end))",
        "local s = 'x' pcall(function() while true do s = s .. s end end)",
        "local t = {} for i = 1, 20 do t[i] = ('x'):rep(1e6 + i) end h:say(#t)",
    ],
)
def test_a_script_cannot_use_much_memory(body: str) -> None:
    call = Call()
    with pytest.raises(ScriptAborted, match="memory"):
        loaded(f"do {body} end h:say('continued')").start(call)
    assert not call.said


@pytest.mark.parametrize(
    "step",
    [
        "coroutine.wrap(f)()",
        "coroutine.resume(coroutine.create(f))",
        "string.gsub('a', 'a', f)",
        "string.gsub('a', 'a', setmetatable({}, {__index = f}))",
        "string.format('%s', setmetatable({}, {__tostring = f}))",
        "os.time(setmetatable({}, {__index = f}))",
        "table.sort({1, 2}, f)",
    ],
)
def test_a_script_cannot_overflow_the_stack_of_the_process(step: str) -> None:
    with pytest.raises(ScriptAborted, match="nests"):
        said(f"local function f() {step} end f()")


@pytest.mark.parametrize(
    "step",
    ["f()", "error(select(2, pcall(f)), 0)", "tostring(setmetatable({}, {__tostring = f}))", "table.foreach({1}, f)"],
)
def test_an_endless_recursion_fails_as_in_envoy(step: str) -> None:
    with pytest.raises(ScriptError, match="stack overflow"):
        said(f"local function f() {step} end f()")


@pytest.mark.usefixtures("small_limits")
def test_the_code_outside_functions_has_the_limits() -> None:
    with pytest.raises(ScriptAborted):
        Sandbox("while true do end", API, 0.5)


def test_the_next_call_runs_after_a_stop() -> None:
    script, call = loaded("calls = (calls or 0) + 1 if calls == 1 then io.open('x') end h:say(calls)"), Call()
    with pytest.raises(ScriptAborted):
        script.start(call)
    script.start(call)
    assert call.said == [2]


def test_a_script_that_keeps_memory_fills_its_sandbox() -> None:
    script = loaded("kept = kept or {} kept[#kept + 1] = ('x'):rep(1e6 + #kept)")
    with pytest.raises(ScriptAborted, match="memory"):
        [script.start(Call()) for _ in range(20)]
    assert script.full


def test_runs_that_wait_are_separate_and_can_be_forgotten() -> None:
    script = loaded("count = (count or 0) + 1 local mine = ('x'):rep(1e6) .. count h:say(h:wait(), mine:sub(-1))")
    first, second = Call(), Call()
    assert script.start(first) == script.start(second) == Wait(None)
    script.resume(second, "b")
    script.resume(first, "a")
    assert (first.said, second.said) == ([b"a", b"1"], [b"b", b"2"])
    for call in [Call() for _ in range(40)]:
        script.start(call)
        script.forget(call)


def test_long_texts_can_be_searched() -> None:
    body = """local s = ('x'):rep(1e6) .. '"user": "ann"'
        h:say(s:match('"user":%s*"(.-)"'), #s:gsub('"(%a+)"', '%1'), s:find('ann', 1, true))"""
    assert said(body) == [b"ann", 1_000_009, 1_000_010, 1_000_012]


@pytest.mark.usefixtures("small_limits")
def test_a_pattern_with_many_choices_needs_little_time() -> None:
    assert said("h:say(('a'):rep(1000):find('.*.*.*.*b'), ('a'):rep(1000):match('.-.-.-.-b'))") == [None, None]


@pytest.mark.slow
def test_a_usual_body_can_be_edited() -> None:
    body = """local s = ('{"mail": "ann@example.com", "note": "likes tea and long walks \\255"}  '):rep(7000)
        h:say(#s - #s:gsub('^%s*(.-)%s*$', '%1'), #s - #s:match('^(.-)%s*$'))
        h:say(select(2, s:gsub('[%w.]+@[%w.]+', 'x')), select(2, s:gsub('%s+', ' ')))"""
    call = Call()
    call.data = bytes(500_000)
    loaded(body).start(call)
    assert call.said == [2, 2, 7000, 63000]


def test_the_limits_grow_with_the_body_up_to_a_maximum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sandbox._LIMITS, b"instructions", 100_000)
    call = Call()
    call.data = bytes(4_000_000)
    assert loaded("for i = 1, 400000 do end").start(call) is None
    with pytest.raises(ScriptAborted, match="instructions"):
        loaded("for i = 1, 600000 do end").start(call)


COMPARE = b"""
local make, search = ...
local own = make(function() end, error, search)
local function all(library, text, pattern, from)
  local found = {}
  local function add(...) for at = 1, select("#", ...) do found[#found + 1] = tostring((select(at, ...))) end end
  add(library.find(text, pattern, from))
  add(library.match(text, pattern, from))
  for a, b in library.gmatch(text, pattern) do add(a, b) end
  add(library.gsub(text, pattern, "<%1%0%%>"))
  add(library.gsub(text, pattern, function(a, b) return b end, 2))
  add(library.gsub(text, pattern, {a = "A", b = false}))
  return table.concat(found, "|")
end
return function(...) return all(own, ...), all(string, ...) end
"""
_SINGLE = st.sampled_from(["a", "b", ".", "%a", "%(", "[^a]", "[]a]", "[a-b%]]", "%S", " ", "]"])
_ITEM = st.builds(str.__add__, _SINGLE, st.sampled_from(["", "", "*", "+", "-", "?"]))
_ITEMS = st.lists(_ITEM | st.sampled_from(["%b()", "%f[%a]", "()", "(a*)", "((.)b?)", "$", "^"]), max_size=4)


@pytest.fixture(scope="module", params=[b"100, 3e7", b"-1, 0"], ids=["RE2", "Lua"])
def compare(request):
    lua = LuaRuntime(encoding=None)
    code = (sandbox.files("meshd.policy.lua") / "patterns.lua").read_bytes()
    # Without a short worst case, the matcher in C does no searches.
    limits = {b"1e4, 1e7": b"0, 0", b"10 * LONG": b"1e9", b"100, 3e7": request.param, b"100, 1024": b"2, 2"}
    for old, new in limits.items():
        assert old in code
        code = code.replace(old, new)

    def search(*arguments):
        return lua.table_from(find_matches(*arguments[:4], anchored=bool(arguments[4])))

    return lua.execute(COMPARE, lua.compile(code), search)


@given(st.text("ab() ]$^", max_size=8), _ITEMS, st.sampled_from(["{}", "^{}", "({})$", "(.){}%1"]), st.integers(-3, 4))
def test_the_matchers_agree_with_that_in_c(compare, text: str, items: list[str], form: str, at: int) -> None:
    own, expected = compare(text.encode(), form.format("".join(items)).encode(), min(at, len(text)))
    assert own == expected

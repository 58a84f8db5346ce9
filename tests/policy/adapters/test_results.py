"""The one failure rule, for every form of adapter and every way to fail."""

from __future__ import annotations

import signal
from itertools import product
from textwrap import indent

import pytest
import trio

IMPORTS = """
import asyncio, time
from meshd.policy import Answer

class Unprintable(Exception):
    def __repr__(self): raise SystemExit
    __str__ = __repr__
"""
REQUEST = "class adapter:\n    {}def request(self, request):\n"
RESPONSE = REQUEST + "        pass\n    {}def response(self, response):\n        request = response.request\n"
FORMS = {
    "function": "def adapter(request):\n",
    "async function": "async def adapter(request, settings):\n",
    "request": REQUEST.format(""),
    "async request": REQUEST.format("async "),
    "response": RESPONSE.format("", ""),
    "response after async": RESPONSE.format("async ", ""),
    "async response": RESPONSE.format("", "async "),
    "async response after async": RESPONSE.format("async ", "async "),
}
EXCEPTIONS = (
    *("KeyError", "SystemExit", "KeyboardInterrupt", "GeneratorExit", "StopIteration", "BaseException", "MemoryError"),
    *("TimeoutError", "asyncio.CancelledError", "trio.TooSlowError", "Unprintable", r"OSError('a\r\n\0\udc80')"),
    *("ExceptionGroup('', [OSError()])", "BaseExceptionGroup('', [SystemExit()])"),
)
VALUES = (
    *("Answer('403')", "Answer(99)", "Answer(403, b'')", r"Answer(403, '', {'a': '\0'})"),
    *("Answer(403, '', {'a: b': ''})", "asyncio.sleep(0)", "(each for each in ())"),
)
FAILURES = (*(f"raise {each}" for each in EXCEPTIONS), *(f"return {each}" for each in VALUES))
REQUEST_FAILURES = ("return False", "return 403", "return Unprintable()")
SWALLOWED = "try: {}\nexcept BaseException: pass"


def table(*fast_forms, threaded):
    """Each row of a threaded adapter starts processes, so only some forms run with the slow tests."""
    rows = []
    for form, mode in product(FORMS, ("failOpen: false", "failOpen: true")):
        rows.append(pytest.param(form, "threaded: false", mode, marks=() if form in fast_forms else pytest.mark.slow))
        mark = pytest.mark.slow if form in threaded else pytest.mark.long
        rows.append(pytest.param(form, "threaded: true", mode, marks=mark))
    return pytest.mark.parametrize(("form", "place", "mode"), rows)


def code_of(form, statements):
    """The path ``/N`` runs statement N."""
    body = "".join(f"if request.path == '/{n}':\n{indent(each, '    ')}\n" for n, each in enumerate(statements))
    imports = IMPORTS + ("import trio\n" if "trio" in body else "")
    return imports + FORMS[form] + indent(body, " " * 8)


async def observe(proxy, path):
    """The status, the requests that reached the application, and the counted failures."""
    family = proxy.running.engine.deps.registry.counter("meshd_adapter_requests_total", "", ("adapter", "outcome"))
    failures = family.labels("default/mine", "failed")
    requests, failed = len(proxy.app.requests), failures.value
    answer = await proxy.client.request(proxy.address(80), "GET", path, host="a.test")
    return answer.status, len(proxy.app.requests) - requests, failures.value - failed


def failure_of(form, mode):
    return (200, 1, 1) if "true" in mode else (500, "response" in form, 1)


@pytest.mark.fast_sample(1)
@table("response", "async function", threaded=("response", "async function"))
async def test_exceptions_and_wrong_values(nursery, autojump_clock, start, form, place, mode):
    statements = FAILURES + (("return Answer(403)",) if "response" in form else REQUEST_FAILURES)
    proxy = await start(nursery, code_of(form, statements), f"{place}, {mode}, timeout: 60s")
    for number, statement in enumerate(statements):
        assert await observe(proxy, f"/{number}") == failure_of(form, mode), statement
    assert await observe(proxy, "/") == (200, 1, 0)


@table("async function", threaded=("async function",))
@pytest.mark.usefixtures("_alarm")
@pytest.mark.sample(9)
async def test_timeouts(nursery, autojump_clock, start, form, place, mode):
    hangs = ["[time.sleep(0.005) for _ in range(9999)]"]
    if form.startswith("async"):
        hangs.append(f"await {'asyncio' if 'true' in place else 'trio'}.sleep(99)")
    statements = [*hangs, *map(SWALLOWED.format, hangs)]
    proxy = await start(nursery, code_of(form, statements), f"{place}, {mode}, timeout: 20ms")
    for number, statement in enumerate(statements):
        # On a busy machine, the other method can time out too.
        status, _, failures = await observe(proxy, f"/{number}")
        assert (status, failures > 0) == (failure_of(form, mode)[0], True), statement
    # A signal that arrives while Trio closes its wakeup socket is a warning.
    while 0 < signal.getitimer(signal.ITIMER_REAL)[0] < 1:
        await trio.lowlevel.checkpoint()


@table("async response", threaded=())
@pytest.mark.sample(9)
async def test_a_file_that_is_missing_late_or_changes_its_form(
    nursery, autojump_clock, start, tmp_path, form, place, mode
):
    async def write(text):
        (tmp_path / "rule.py").write_text(text)
        await trio.sleep(12)

    proxy = await start(nursery, None, f"{place}, {mode}, timeout: 60s")
    assert await observe(proxy, "/") == failure_of("", mode)
    for invalid in ("def adapter(", "raise KeyboardInterrupt", "other = 1"):
        await write(invalid)
        assert await observe(proxy, "/") == failure_of("", mode)
    for number, each in enumerate((form, "function", form, "async response", form)):
        await write(code_of(each, ["pass"] * number + ["raise KeyError"]))
        assert await observe(proxy, f"/{number}") == failure_of(each, mode)
        assert await observe(proxy, "/") == (200, 1, 0)
    await write("raise SystemExit")
    assert await observe(proxy, "/") == (200, 1, 0)
    (tmp_path / "rule.py").unlink()
    await trio.sleep(2)
    assert await observe(proxy, f"/{number}") == failure_of(form, mode)


@pytest.mark.parametrize("place", ["threaded: false", pytest.param("threaded: true", marks=pytest.mark.slow)])
async def test_a_response_method_that_fails_on_an_answer(nursery, autojump_clock, start, place):
    code = code_of("response", ["raise KeyError"]).replace("pass", "return Answer(402)")
    proxy = await start(nursery, code, f"{place}, timeout: 60s")
    assert [await observe(proxy, path) for path in ("/", "/0")] == [(402, 0, 0), (500, 0, 1)]


@pytest.mark.parametrize(
    ("library", "threaded", "hint"),
    [("asyncio", "false", "threaded: true"), pytest.param("trio", "true", "use asyncio", marks=pytest.mark.slow)],
)
async def test_the_wrong_event_loop_has_a_hint(nursery, autojump_clock, start, caplog, *, library, threaded, hint):
    code = code_of("async function", [f"await {library}.sleep(1)"])
    proxy = await start(nursery, code, f"threaded: {threaded}, timeout: 60s")
    assert await proxy.status("/0") == 500
    assert hint in caplog.records[-1].error

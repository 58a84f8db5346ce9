"""Each probe passes with the installed libraries, and fails if its private interface has changed."""

from __future__ import annotations

import json
import os
import select
import ssl
import subprocess
import sys
from importlib import import_module

import pytest
import trio

from meshd.internals import bytecode, clock, scheduler, tls_chain
from meshd.internals.switch import NAMES, VARIABLE, Internal, as_assignments, is_switched_off, without_settings
from tests.support.system.programs import needs_linux


@pytest.fixture
def fresh(monkeypatch):
    """Replaces an internal with one whose probe has not run."""

    def replace(name):
        module = import_module(f"meshd.internals.{name}")
        monkeypatch.delenv(VARIABLE, raising=False)
        monkeypatch.setattr(module, "INTERNAL", Internal(module.INTERNAL.name, module._probe))
        return module.INTERNAL

    return replace


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[needs_linux] if name in {"accept", "clock"} else []) for name in NAMES]
)
def test_each_probe_passes(name, fresh):
    internal = fresh(name)
    assert (internal.name, internal.problem) == (name, "")


@pytest.mark.parametrize(
    ("name", "target", "replacement"),
    [
        ("accept", "socket.socket._accept", lambda self: None),
        ("bytecode", "attr._make._compile_and_eval", lambda script, globs, locs, _: exec(script, globs, locs)),
        ("classes", "meshd.internals.classes._PLACEHOLDERS", {}),
        ("clock", "meshd.internals.clock._DESCRIPTORS", "/missing"),
        ("patterns", "_sre.compile", lambda *_: None),
        ("scheduler", "trio._core._run._r", None),
        ("tls_chain", "_ssl.ENCODING_DER", 3),
        ("tls_chain", "ssl.SSLContext.wrap_bio", lambda *_, **__: object()),
        ("tls_messages", "ssl.SSLContext._msg_callback", None),
        ("tls_records", "ssl.SSLObject.write", lambda self, data: self._sslobj.write(bytes(data))),
        ("watcher", "watchfiles._rust_notify.RustNotify", lambda paths, options: None),
    ],
)
def test_a_probe_notices_a_change(name, target, replacement, fresh, monkeypatch):
    internal = fresh(name)
    monkeypatch.setattr(target, replacement)
    assert not internal.is_active
    assert internal.problem.startswith("its probe")


@needs_linux
def test_trio_waits_itself_if_its_events_are_not_in_the_epoll(fresh, monkeypatch):
    fresh("clock")
    with select.epoll() as other:
        monkeypatch.setattr(clock.PollingClock, "start_clock", lambda self: setattr(self, "trio_epoll", other.fileno()))
        chosen = clock.make_clock()
    assert type(chosen) is clock.MonotonicClock
    trio.run(trio.sleep, 0.001, clock=chosen)


def test_missing_modules_stop_nothing(fresh, monkeypatch):
    internals = [fresh("bytecode"), fresh("scheduler")]
    monkeypatch.setitem(sys.modules, "attr._make", None)
    monkeypatch.setitem(sys.modules, "trio._core._run", None)
    cache = bytecode.Bytecode()
    with scheduler.seeded_scheduler(1):
        cache.recall()
        cache.keep()
    assert all("ModuleNotFoundError" in each.problem for each in internals)


@pytest.mark.parametrize(
    ("value", "names"),
    [("", ()), ("0", ()), ("1", NAMES), ("True", NAMES), ("clok", NAMES), ("Clock, accept", ("accept", "clock"))],
)
def test_values_of_the_switch(value, names):
    assert tuple(name for name in NAMES if is_switched_off(name, value)) == names


def test_the_switch_also_prevents_the_probe(monkeypatch):
    monkeypatch.setenv(VARIABLE, "1")
    assert Internal("clock", pytest.fail).problem == f"{VARIABLE} is set"


def test_children_inherit_only_the_switch(monkeypatch):
    monkeypatch.setenv(VARIABLE, "clock")
    assert as_assignments() == [f"{VARIABLE}=clock"]
    assert without_settings({VARIABLE: "1", "MESHD_SIDECAR_TOKEN": "x", "HOME": "/"}) == {VARIABLE: "1", "HOME": "/"}


@pytest.mark.slow
def test_meshd_version_shows_the_states():
    command = [sys.executable, "-m", "meshd", "version", "-o", "json"]
    done = subprocess.run(command, env=os.environ | {VARIABLE: "clock"}, capture_output=True, check=True)
    assert not done.stderr
    versions = json.loads(done.stdout)
    inactive = [name for name in NAMES if not versions["internals"][name]["active"]]
    assert inactive == (["clock", "tls_chain"] if tls_chain.IS_PUBLIC else ["clock"])
    assert versions["libraries"]["trio"] == trio.__version__
    assert versions["libraries"]["openssl"] in ssl.OPENSSL_VERSION

from __future__ import annotations

import gc
import signal
import sys
import threading
from types import SimpleNamespace

import pytest

from tests.support.builders.resources import resource
from tests.support.mesh.proxies import start_proxy


@pytest.fixture
def shared(monkeypatch):
    """The module ``shared``, through which a test and its adapter communicate."""
    module = SimpleNamespace(events=[], release=threading.Event())
    monkeypatch.setitem(sys.modules, "shared", module)
    yield module
    module.release.set()


@pytest.fixture(autouse=True)
def _no_collections():
    """An interruption that hits a callback of the garbage collector is lost, and pytest fails the test for that.

    The watchdog repeats it. Hypothesis has such a callback, and earlier tests leave objects with finalizers.
    """
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def _alarm():
    """Lends the signal of pytest's timeout to the watchdog."""
    left = signal.setitimer(signal.ITIMER_REAL, 0)
    before = signal.signal(signal.SIGALRM, signal.SIG_DFL)
    yield
    signal.setitimer(signal.ITIMER_REAL, *left)
    signal.signal(signal.SIGALRM, before)


@pytest.fixture
def start(tmp_path):
    """Starts a sidecar with an adapter in ``rule.py``."""

    async def start_sidecar(nursery, code, spec):
        if code is not None:
            (tmp_path / "rule.py").write_text(code)
        text = resource("Adapter", "mine", f"{{file: rule.py, {spec}}}")
        return await start_proxy(nursery, text, adapters=str(tmp_path))

    return start_sidecar

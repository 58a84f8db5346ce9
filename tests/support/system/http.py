"""HTTP clients and applications with real sockets, for tests of processes."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.error import HTTPError, URLError
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.support.system import programs
from tests.support.system.paths import ROOT
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE


def get(url: str, *, method: str = "GET") -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, method=method), timeout=PATIENCE) as answer:
        return str(answer.read(), "utf-8")


def status_and_text(url: str, **headers: str) -> tuple[int, str]:
    """Status and text."""
    request = urllib.request.Request(url, headers=headers)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as answer:
            return answer.status, str(answer.read(), "utf-8")
    except urllib.error.HTTPError as refused:
        return refused.code, str(refused.read(), "utf-8")


def text_or_status(url: str) -> str:
    """What a gateway answers, be it an error."""
    try:
        with build_opener(ProxyHandler({})).open(url, timeout=60) as answer:
            return str(answer.read(), "utf-8")
    except HTTPError as error:
        return f"status {error.code}"


@contextmanager
def application(host: str, port: int, says: str) -> Iterator[None]:
    """What runs in a pod."""

    class Page(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("content-length", str(len(says)))
            self.end_headers()
            self.wfile.write(says.encode())

        def log_message(self, *arguments: object) -> None:
            pass

    server = ThreadingHTTPServer((host, port), Page)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()


@pytest.fixture
def app() -> Iterator[int]:
    port = free_port()
    with subprocess.Popen([sys.executable, str(ROOT / "examples" / "quickstart" / "hello.py"), str(port)]) as process:
        yield port
        process.kill()


def call_hello(proxy: str, path: str = "/") -> tuple[int, str, str]:
    """Status, body, and which route has answered."""
    request = urllib.request.Request(f"http://hello{path}")
    request.set_proxy(proxy, "http")
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE) as answer:
            return answer.status, str(answer.read(), "utf-8").strip(), answer.headers.get("x-version", "")
    except urllib.error.HTTPError as error:
        return error.code, str(error.read(), "utf-8"), ""


def until_connected(true: Callable[[], object]) -> None:
    """Like ``programs.until``. A connection can fail while one Envoy has ended and the next one does not listen yet."""

    def attempt() -> object:
        try:
            return true()
        except URLError:
            return False

    programs.until(attempt)


def source_states(console: str) -> dict[str, Any]:
    """How the control plane's sources are, by name."""
    return {each["name"]: each for each in json.loads(text_or_status(f"{console}/debug/sources"))}

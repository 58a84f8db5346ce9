"""HTTP clients and applications with real sockets, for tests of processes."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from http.client import HTTPConnection, HTTPException, HTTPMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.error import HTTPError, URLError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

import attrs
import pytest

from tests.support.system.paths import ROOT
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE, Program, until


@attrs.frozen
class Response:
    status: int
    headers: HTTPMessage
    text: str


def open_url(
    url: str, method: str = "GET", body: object = None, *, proxy: str = "", tls: Any = None, **headers: str
) -> Any:
    """Send a request over a new connection, with ``body`` as JSON. A status of 400 or more raises ``HTTPError``."""
    lines = {name.replace("_", "-"): value for name, value in headers.items() if value}
    request = Request(url, None if body is None else json.dumps(body).encode(), lines, method=method)
    if proxy:
        request.set_proxy(proxy, "http")
    return build_opener(ProxyHandler({}), HTTPSHandler(context=tls)).open(request, timeout=PATIENCE)


def fetch(url: str, *arguments: Any, **options: Any) -> Response:
    """The response of ``open_url``, with any status."""
    try:
        response = open_url(url, *arguments, **options)
    except HTTPError as error:
        response = error
    with response:
        return Response(response.status, response.headers, response.read().decode())


def get(url: str, *arguments: Any, **options: Any) -> str:
    """The text of a successful response."""
    with open_url(url, *arguments, **options) as response:
        return response.read().decode()


def status_and_text(url: str, *arguments: Any, **options: Any) -> tuple[int, str]:
    response = fetch(url, *arguments, **options)
    return response.status, response.text


def text_or_status(url: str, **options: Any) -> str:
    response = fetch(url, **options)
    return response.text if response.status < 300 else f"status {response.status}"


class Handler(BaseHTTPRequestHandler):
    def read_body(self) -> bytes:
        if "transfer-encoding" not in self.headers:
            return self.rfile.read(int(self.headers["content-length"] or 0))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return body

    def reply(self, status: int = 200, body: bytes = b"", headers: Iterable[tuple[str, str]] = ()) -> None:
        self.send_response(status)
        for name, value in (*headers, ("content-length", str(len(body)))):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        pass


class ThreadedServer(ThreadingHTTPServer):
    """Serves in a thread during a ``with`` block. Any handler of ``socketserver`` works."""

    def __init__(self, handler: Any, host: str = "127.0.0.1", port: int = 0, tls: Any = None) -> None:
        super().__init__((host, port), handler)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://{host}:{self.server_port}"

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


def application(host: str = "127.0.0.1", port: int = 0, text: str = "ok", status: int = 200) -> ThreadedServer:
    """A server that gives each GET request the same response."""

    class Page(Handler):
        def do_GET(self) -> None:
            self.reply(status, text.encode())

    return ThreadedServer(Page, host, port)


@pytest.fixture
def app() -> Iterator[int]:
    port = free_port()
    with subprocess.Popen([sys.executable, str(ROOT / "examples" / "quickstart" / "hello.py"), str(port)]) as process:
        yield port
        process.kill()


def call_hello(proxy: str, path: str = "/") -> tuple[int, str, str]:
    """The status, the body, and the version of the route that has responded."""
    response = fetch(f"http://hello{path}", proxy=proxy)
    return response.status, response.text.strip(), response.headers.get("x-version", "")


def until_connected(condition: Callable[[], object]) -> None:
    """``until`` for a server that may not listen yet."""
    until(condition, ignoring=URLError)


def ready_console(control: Program) -> str:
    """The URL of a control plane's console, when it has read its store."""
    console = control.wait_for(r"console=(http://\S+)")[1]
    until(lambda: text_or_status(f"{console}/ready").startswith("ready"))
    return console


def source_states(console: str) -> dict[str, Any]:
    """How the control plane's sources are, by name."""
    return {each["name"]: each for each in json.loads(text_or_status(f"{console}/debug/sources"))}


class Load:
    """Threads that send one request after the other during a ``with`` block. With ``keep``, they keep their connections."""

    def __init__(
        self,
        address: str,
        target: str = "/",
        *,
        keep: bool = True,
        threads: int = 1,
        pause: float = 0.02,
        **headers: str,
    ) -> None:
        self.good: list[Response] = []
        self.failed: list[Response | Exception] = []
        self._stop = threading.Event()
        arguments = (address, target, headers, keep, pause)
        self._threads = [threading.Thread(target=self._run, args=arguments) for _ in range(threads)]

    def _run(self, address: str, target: str, headers: dict[str, str], keep: bool, pause: float) -> None:
        connection = HTTPConnection(address, timeout=PATIENCE)
        while not self._stop.wait(pause):
            try:
                connection.request("GET", target, headers=headers)
                received = connection.getresponse()
                response = Response(received.status, received.headers, received.read().decode())
                (self.good if response.status == 200 else self.failed).append(response)
            except (OSError, HTTPException) as error:
                connection.close()
                self.failed.append(error)
            if not keep:
                connection.close()
        connection.close()

    def header_values(self, name: str) -> set[str]:
        return {each.headers.get(name, "") for each in self.good}

    def wait_for(self, count: int) -> None:
        """Wait for this number of further good responses."""
        before = len(self.good)
        until(lambda: len(self.good) >= before + count)

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

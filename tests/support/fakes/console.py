"""A control plane's console that says what a test wants, on loopback: for commands that ask by real sockets."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from meshd.net.address import Address


class Console(ThreadingHTTPServer):
    """Answers ``answers``, by path."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.answers: dict[str, tuple[int, bytes]] = {}

    @classmethod
    @contextmanager
    def running(cls) -> Iterator[Console]:
        """Serves until the block ends."""
        with cls() as server:
            thread = threading.Thread(target=server.serve_forever, args=(0.01,))
            thread.start()
            try:
                yield server
            finally:
                server.shutdown()
                thread.join()

    @property
    def address(self) -> Address:
        return Address("127.0.0.1", self.server_port)

    @property
    def url(self) -> str:
        return f"http://{self.address}"


class Handler(BaseHTTPRequestHandler):
    server: Console

    def do_GET(self) -> None:
        status, body = self.server.answers.get(self.path.removesuffix("?wait=1"), (404, b"<html>"))
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.do_GET()

    def log_message(self, format: str, *arguments: object) -> None:
        pass

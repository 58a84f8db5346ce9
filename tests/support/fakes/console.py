"""A control plane's console that says what a test wants, on loopback: for commands that ask by real sockets."""

from __future__ import annotations

from meshd.net.address import Address
from tests.support.system.http import Handler, ThreadedServer


class Console(ThreadedServer):
    """Answers ``answers``, by path."""

    def __init__(self) -> None:
        super().__init__(ConsoleHandler)
        self.answers: dict[str, tuple[int, bytes]] = {}
        self.paths: list[str] = []

    @property
    def address(self) -> Address:
        return Address("127.0.0.1", self.server_port)


class ConsoleHandler(Handler):
    server: Console

    def do_GET(self) -> None:
        self.server.paths.append(self.path)
        status, body = self.server.answers.get(self.path.removesuffix("?wait=1"), (404, b"<html>"))
        self.reply(status, body)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.do_GET()

"""A program of its own: ``PORT TARGET SECONDS`` relays connections on loopback, and delays each direction."""

from __future__ import annotations

import socket
import sys
import threading
import time
from contextlib import suppress
from queue import SimpleQueue

PIECE = 1024 * 1024

Pieces = SimpleQueue[tuple[float, bytes]]
"""Data with the time of its arrival; the last piece is empty."""


def _receive(source: socket.socket, pieces: Pieces, seconds: float) -> None:
    with suppress(OSError):
        while data := source.recv(PIECE):
            pieces.put((time.monotonic() + seconds, data))
    pieces.put((time.monotonic() + seconds, b""))


def _send(sink: socket.socket, pieces: Pieces) -> None:
    with suppress(OSError):
        while True:
            arrival, data = pieces.get()
            time.sleep(max(0.0, arrival - time.monotonic()))
            if not data:
                sink.shutdown(socket.SHUT_WR)
                return
            sink.sendall(data)


def relay(port: int, target: int, seconds: float) -> None:
    """Run until the process is killed."""
    with socket.create_server(("127.0.0.1", port), backlog=1024) as listener:
        while True:
            client = listener.accept()[0]
            try:
                ends = (client, socket.create_connection(("127.0.0.1", target)))
            except ConnectionRefusedError:
                client.close()
                continue
            for source, sink in (ends, ends[::-1]):
                sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                pieces: Pieces = SimpleQueue()
                threading.Thread(target=_receive, args=(source, pieces, seconds), daemon=True).start()
                threading.Thread(target=_send, args=(sink, pieces), daemon=True).start()


if __name__ == "__main__":
    relay(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]))

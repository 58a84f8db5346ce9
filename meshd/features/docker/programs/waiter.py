"""Waits for one response of the engine, and then replaces itself with a command: ``waiter.py SOCKET PATH COMMAND...``.

The cleaner may wait for months, and needs several times as much memory as this script. So it imports nothing of meshd.
"""

import os
import signal
import socket
import sys
import time

RETRY_INTERVAL = 5
"""Seconds. The cleaner would otherwise start again and again while the engine refuses the request."""
MAX_RESPONSE_SIZE = 4096
EXPECTED_STATUSES = (b"200", b"404")
"""The container has ended, or is already gone."""


def wait_response(engine: str, path: str) -> bytes:
    """The status of the response; b"" without one. The engine sends the head at once, and the body after the wait."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(engine)
            connection.sendall(f"POST {path} HTTP/1.0\r\nhost: docker\r\ncontent-length: 0\r\n\r\n".encode())
            with connection.makefile("rb") as response:
                return response.read(MAX_RESPONSE_SIZE)[9:12]
    except OSError:
        return b""


def main() -> None:
    """The cleaner looks at the containers again, whatever has ended the wait."""
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))
    engine, path, *command = sys.argv[1:]
    if (status := wait_response(engine, path)) not in EXPECTED_STATUSES:
        print(f"the cleaner tries again: the engine's response is {status.decode() or 'missing'}", flush=True)  # noqa: T201
        time.sleep(RETRY_INTERVAL)  # noqa: TID251 - Trio is not loaded
    os.execv(command[0], command)  # noqa: S606 - the cleaner


if __name__ == "__main__":
    main()

"""Calls port 8080 of all addresses of some networks in plain text without end, and prints each response.

TCP repeats a lost SYN only after a second, so each interval begins a new connection.
"""

import ipaddress
import socket
import sys
import time
from contextlib import suppress

INTERVAL = 0.1
RESPONSE_INTERVALS = 4


def call(address):
    """Yields to wait for one interval."""
    while True:
        with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock, suppress(OSError):
            sock.connect_ex((address, 8080))
            yield
            sock.send(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
            yield from range(RESPONSE_INTERVALS)
            if body := sock.recv(4096).partition(b"\r\n\r\n")[2].decode().strip():
                sys.stdout.write(f"{time.strftime('%T')} {address} {body}\n")
                sys.stdout.flush()


if __name__ == "__main__":
    calls = [call(str(each)) for text in sys.argv[1:] for each in ipaddress.ip_network(text).hosts()]
    while True:
        for each in calls:
            next(each)
        time.sleep(INTERVAL)

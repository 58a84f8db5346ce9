"""The programs in the pods of the tests: ``serve``, ``get URL``, ``load URL...`` and ``count URL...``. They run in the image of meshd."""

import http.client
import json
import os
import signal
import socket
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

MAX_LOAD_TIME = 900
PAUSE = 0.1
HOOK_TIME = 2


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.path == "/drain":
            time.sleep(HOOK_TIME)
        answer = {
            "version": os.environ.get("VERSION", ""),
            "pod": socket.gethostname(),
            "peer": self.client_address[0],
            "certificate": self.headers.get("x-forwarded-client-cert", ""),
        }
        body = json.dumps(answer).encode()
        self.send_response(500 if self.command == "POST" and answer["version"] == "broken" else 200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_):
        pass


class Ipv6Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6

    def server_bind(self):
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        self.socket.bind(self.server_address)


def serve():
    """Listen at port 8080 of the pod's IPv4 address and of all IPv6 addresses, and at port 9000 of loopback."""
    if os.environ.get("VERSION") == "crashing":
        sys.exit("this version crashes at its start")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    for server in (ThreadingHTTPServer(("127.0.0.1", 9000), Handler), Ipv6Server(("::", 8080), Handler)):
        threading.Thread(target=server.serve_forever, daemon=True).start()
    ThreadingHTTPServer((socket.gethostbyname(socket.gethostname()), 8080), Handler).serve_forever()


def request(url, method="GET"):
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=30)
    try:
        connection.request(method, parts.path or "/", b"order" if method == "POST" else None)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)
    finally:
        connection.close()


def load(*urls):
    """Send POST requests, which no proxy repeats, until the file $STOP or /tmp/stop exists. Print the failures and a count."""
    count, end = 0, time.monotonic() + MAX_LOAD_TIME
    while not Path(os.environ.get("STOP", "/tmp/stop")).exists() and time.monotonic() < end:
        for url in urls:
            status, body = request(url, "POST")
            count += 1
            if status != 200:
                sys.stdout.write(f"failed at {time.strftime('%T')}: {url} {status} {body}\n")
        time.sleep(PAUSE)
    sys.stdout.write(f"sent {count}\n")


def count(*urls):
    """Repeat each request on its own connection until /dev/shm/stop exists. Print how often each version or status came."""
    counts = {url: Counter() for url in urls}

    def repeat(url):
        parts, end = urlsplit(url), time.monotonic() + MAX_LOAD_TIME
        connection = http.client.HTTPConnection(parts.netloc, timeout=30)
        while not Path("/dev/shm/stop").exists() and time.monotonic() < end:
            connection.request("GET", parts.path)
            response = connection.getresponse()
            body = response.read()
            counts[url][json.loads(body)["version"] if response.status == 200 else response.status] += 1
            time.sleep(PAUSE / 10)

    with ThreadPoolExecutor(len(urls)) as threads:
        list(threads.map(repeat, urls))
    json.dump(counts, sys.stdout)


def get(url):
    status, body = request(url)
    sys.stdout.write(f"{status} {body}\n")
    sys.exit(status != 200)


if __name__ == "__main__":
    {"serve": serve, "get": get, "load": load, "count": count}[sys.argv[1]](*sys.argv[2:])

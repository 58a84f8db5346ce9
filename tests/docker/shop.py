"""The back end of a shop. It uses only the standard library and psql, because it also runs in containers.

``api`` serves the number of orders at ``$PORT``, and ``worker`` adds orders. ``redis`` stands in for that server.
``call NAME=URL...`` prints the names whose URLs respond.
"""

import os
import socket
import socketserver
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


def query(url, statement):
    psql = max(Path("/usr/lib/postgresql").glob("*/bin/psql"))
    try:
        return subprocess.run([psql, "-XAtc", statement, url], capture_output=True, timeout=30, check=False).stdout
    except subprocess.TimeoutExpired:
        # On a busy machine, the sidecar may start later than that.
        return b""


class Orders(BaseHTTPRequestHandler):
    def do_GET(self):
        body = b"orders: " + query(os.environ["DATABASE_URL"], "select count(*) from orders")
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Store(socketserver.BaseRequestHandler):
    def handle(self):
        if self.request.recv(100):
            self.request.sendall(b"+PONG\r\n")


def responds(url):
    parts = urllib.parse.urlsplit(url)
    if parts.scheme == "postgres":
        return query(url, "select 1") == b"1\n"
    try:
        if parts.scheme == "http":
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=20).close()
            return True
        with socket.create_connection((parts.hostname, parts.port), timeout=20) as connection:
            connection.sendall(b"*1\r\n$4\r\nPING\r\n")
            return connection.recv(100) == b"+PONG\r\n"
    except OSError:
        return False


def work():
    while True:
        query(os.environ["DATABASE_URL"], "create table if not exists orders (); insert into orders default values")
        time.sleep(2)


if __name__ == "__main__":
    if sys.argv[1] == "call":
        targets = (each.partition("=") for each in sys.argv[2:])
        sys.stdout.write(" ".join(["reached:", *(name for name, _, url in targets if responds(url))]) + ".\n")
    elif sys.argv[1] == "worker":
        work()
    else:
        handler = Orders if sys.argv[1] == "api" else Store
        ThreadingHTTPServer((os.environ.get("HOST", "127.0.0.1"), int(os.environ["PORT"])), handler).serve_forever()

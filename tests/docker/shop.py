"""Stands in for the processes of a shop. It uses only the standard library, because it also runs in containers.

``http`` and ``tcp`` serve at ``$PORT``. ``call NAME=URL...`` prints the names whose URLs respond.
"""

import os
import socket
import socketserver
import sys
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Page(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


class Store(socketserver.BaseRequestHandler):
    def handle(self):
        if self.request.recv(100):
            self.request.sendall(b"+PONG\r\n")


def responds(url):
    parts = urllib.parse.urlsplit(url)
    try:
        if parts.path:
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=20).close()
            return True
        with socket.create_connection((parts.hostname, parts.port), timeout=20) as connection:
            connection.sendall(b"*1\r\n$4\r\nPING\r\n")
            return connection.recv(100) == b"+PONG\r\n"
    except OSError:
        return False


if __name__ == "__main__":
    if sys.argv[1] == "call":
        targets = (each.partition("=") for each in sys.argv[2:])
        sys.stdout.write(" ".join(["reached:", *(name for name, _, url in targets if responds(url))]) + ".\n")
    else:
        handler = Page if sys.argv[1] == "http" else Store
        ThreadingHTTPServer((os.environ.get("HOST", "127.0.0.1"), int(os.environ["PORT"])), handler).serve_forever()

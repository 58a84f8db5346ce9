"""A server that stops gracefully, or with arguments, its steady clients. They print each result."""

import itertools
import os
import select
import signal
import socket
import sys
import threading
import time
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("content-length", "0")))
        time.sleep(0.05)
        self.send_response(500 if os.environ["VERSION"] == "broken" else 200)
        self.end_headers()
        self.wfile.write(os.environ["VERSION"].encode() + body)

    do_POST = do_GET


def serve():
    with ThreadingHTTPServer(("", 8080), Handler) as server:
        server.daemon_threads = False
        signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
        server.serve_forever(0.01)
        # The close would reset the connections in the kernel's queue, also without the mesh.
        while select.select([server], [], [], 0.3)[0]:
            server.handle_request()


def call(address, port, host, method, kind):
    connection = HTTPConnection(socket.gethostbyname(address) if kind == "cached" else address, port, timeout=60)
    while True:
        try:
            connection.request(method, "/", b"!" if method == "POST" else None, {"host": host})
            response = connection.getresponse()
            result = f"{response.status} {response.read().decode()} {response.getheader('x-meshd-reason', '')}"
        except (OSError, HTTPException) as error:
            result = repr(error)
            connection.close()
        if kind != "kept":
            connection.close()
        os.write(1, f"{host} {method} {kind}: {result}\n".encode())
        time.sleep(float(os.environ.get("PAUSE", "0.1")))


if __name__ == "__main__":
    if sys.argv[1:]:
        for each in itertools.product(("GET", "POST"), ("kept", "new", "cached")):
            threading.Thread(target=call, args=(sys.argv[1], int(sys.argv[2]), sys.argv[3], *each)).start()
    else:
        serve()

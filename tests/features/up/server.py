"""A server for Procfiles: ``server.py PORT``. It closes its port for a moment after a request to /reload."""

import os
import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.error import HTTPError
from urllib.request import urlopen


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        status, body = 200, f"{os.environ.get('GREETING')} {self.headers['x-meshd-caller']}".encode()
        if self.path == "/api":
            try:
                response = urlopen(os.environ["MESH_API_URL"])
            except HTTPError as error:
                response = error
            status, body = response.status, response.read()
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body)
        paths.append(self.path)

    def do_POST(self):
        self.do_GET()


paths: list[str] = []
while True:
    with HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler) as server:
        while "/reload" not in paths:
            server.handle_request()
        # A process that exits has its socket for a while, and accepts nothing.
        time.sleep(0.3)
    paths.clear()
    time.sleep(0.3)

"""Two versions of a shop for the examples of docs/traffic/ and docs/gateway/: v1 at port 9001 and v2 at port 9002."""

import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path
from threading import Thread

VERSIONS = {9001: "v1", 9002: "v2"}
flaky_requests = count()


class Shop(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        version = VERSIONS[self.server.server_port]
        print(f"{version} received {self.path}", flush=True)
        if self.path == "/slow":
            time.sleep(3)  # noqa: TID251 - this server uses threads
        flaky = self.path == "/flaky" and next(flaky_requests) % 2 == 0
        text = " ".join([version, self.path, *self.headers.get_all("x-country", [])]) + "\n"
        self.send_response(500 if flaky or Path(f"{version}.broken").exists() else 200)
        self.send_header("content-type", "text/plain")
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *values: object) -> None:
        pass


for port in VERSIONS:
    Thread(target=ThreadingHTTPServer(("127.0.0.1", port), Shop).serve_forever).start()

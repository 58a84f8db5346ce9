"""Stand-ins for Istio's sample applications. They run in pods, with only the standard library."""

import contextlib
import json
import os
import signal
import socketserver
import ssl
import sys
import threading
import time
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler

FORWARDED = ("end-user", "x-request-id", "x-b3-", "traceparent", "tracestate")


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = 128


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
        status, text, *headers = self.server.respond(self)
        self.send_response(status)
        for header in (("content-length", len(text)), ("content-type", "text/plain"), *headers):
            self.send_header(*header)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(text.encode())

    do_HEAD = do_POST = do_GET


class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            self.wfile.write(self.server.respond(line))


def listen(port, respond, *, host="", handler=Handler, tls=None):
    server = Server((host, port), handler)
    server.respond = respond
    if tls:
        server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, args=(None,), daemon=True).start()


def tls_context(path, client_ca=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"{path}.crt", f"{path}.key")
    if client_ca:
        context.load_verify_locations(client_ca)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def httpbin(request):
    _, page, argument, *_ = f"{request.path.partition('?')[0]}/".split("/")
    if page == "delay":
        time.sleep(float(argument))
    headers = {name.title(): value for name, value in request.headers.items()}
    return int(argument) if page == "status" else 200, json.dumps({"headers": headers})


def call(request, service, timeout, attempts=1):
    headers = {name: value for name, value in request.headers.items() if name.lower().startswith(FORWARDED)}
    if user := request.headers.get("cookie", "").removeprefix("user="):
        headers["end-user"] = user
    for _ in range(attempts):
        connection = HTTPConnection(service, 9080, timeout)
        with contextlib.suppress(OSError, HTTPException), contextlib.closing(connection):
            connection.request("GET", f"/{service}/0", headers=headers)
            if (response := connection.getresponse()).status == 200:
                return response.read().decode()
    return f"no {service}"


def bookinfo(name, request):
    """The timeouts and the second attempt are those of Bookinfo, on which two pages rely."""
    if request.path == "/metrics":
        return 200, "# TYPE books gauge\nbooks 1\n"
    if request.path == "/productpage":
        return 200, f"{call(request, 'details', 3)}, {call(request, 'reviews', 3, attempts=2)}"
    if timeout := {"reviews-v2": 10, "reviews-v3": 2.5}.get(name):
        return 200, f"{name}, {call(request, 'ratings', timeout)}"
    return 200, name


def main(*arguments):
    match arguments:
        case ["httpbin"]:
            listen(8080, httpbin)
        case ["hello", text]:
            listen(8080, lambda _: (200, text))
        case ["https"]:
            listen(443, lambda _: (200, "welcome"), tls=tls_context("/certs/tls"))
        case ["bookinfo", name]:
            listen(9080, lambda request: bookinfo(name, request))
        case ["tcp-echo", ports, prefix]:
            for port in ports.split(","):
                listen(int(port), lambda line: f"{prefix} ".encode() + line, handler=Echo)
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])

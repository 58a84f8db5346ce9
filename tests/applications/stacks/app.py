"""Stands for the application of a stack. It calls the URLs in its variables ``*_URL``, and never repeats a call.

app.py serve PORT...   responds with the results of the calls. Port 9443 has TLS, and PORT/udp sends each packet back.
app.py work            takes jobs from the Redis in ``QUEUE``, and stores the results of the calls there.
app.py once            prints the results, and fails if a call fails.
app.py migrate ...     does the same, and continues with the other arguments.
"""

import os
import smtplib
import socket
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit
from urllib.request import urlopen

TIMEOUT = 30
TLS_PORT = 9443


def run(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def exchange(address, kind, message):
    with socket.socket(type=kind) as sock:
        sock.settimeout(TIMEOUT)
        sock.connect(address)
        sock.send(message)
        return sock.recv(100).decode()


def call(url):
    parts = urlsplit(url)
    host, address = parts.hostname, (parts.hostname, parts.port)
    match parts.scheme:
        case "postgres":
            return run("psql", url, "-Atc", "select 'postgres'")
        case "mysql":
            return run("mariadb", "--host", host, "--user=app", "--password=secret", "-Nse", "select 'mariadb'")
        case "redis":
            return run("redis-cli", "-h", host, "echo", "redis")
        case "queue":
            run("redis-cli", "-h", host, "rpush", "jobs", "job")
            return run("redis-cli", "-h", host, "blpop", "results", str(TIMEOUT)).removeprefix("results\n")
        case "memcached":
            return exchange(address, socket.SOCK_STREAM, b"version\r\n").split()[0].replace("VERSION", "memcached")
        case "smtp":
            with smtplib.SMTP(host, local_hostname="app.test", timeout=TIMEOUT) as client:
                return "smtp" if client.sendmail("app@app.test", "root@mail.test", "") == {} else ""
        case "udp":
            return exchange(address, socket.SOCK_DGRAM, b"udp")
    with urlopen(url, timeout=TIMEOUT) as response:
        return response.read().decode()


def results():
    found = [call(url) for name, url in sorted(os.environ.items()) if name.endswith("_URL")]
    return f"{os.environ['NAME']}({' '.join(found)})"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = b"ok" if self.path == "/health" else results().encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def serve(port):
    if port.endswith("/udp"):
        sock = socket.socket(type=socket.SOCK_DGRAM)
        sock.bind((os.environ.get("UDP_ADDRESS", ""), int(port.removesuffix("/udp"))))
        while True:
            sock.sendto(*sock.recvfrom(100))
    server = ThreadingHTTPServer(("", int(port)), Handler)
    if int(port) == TLS_PORT:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("/etc/ssl/certs/ssl-cert-snakeoil.pem", "/etc/ssl/private/ssl-cert-snakeoil.key")
        server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever(poll_interval=None)


def main(mode, *arguments):
    if mode in {"once", "migrate"}:
        sys.stdout.write(f"{results()}\n")
    if mode == "migrate":
        main(*arguments)
    if mode == "serve":
        for port in arguments:
            threading.Thread(target=serve, args=(port,)).start()
        threading.Event().wait()
    while mode == "work":
        run("redis-cli", "-h", os.environ["QUEUE"], "blpop", "jobs", "0")
        run("redis-cli", "-h", os.environ["QUEUE"], "rpush", "results", results())


main(*sys.argv[1:])

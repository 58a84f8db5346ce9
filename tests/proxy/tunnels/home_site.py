"""A program of its own, with the two ends of a site: ``serve PORT``, and ``websocket HOST ADDRESS`` for a client."""

import hashlib
import socket
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

FRAME = b"\x81\x85\x00\x00\x00\x00hello"


class Site(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.headers["upgrade"] != "websocket":
            self.respond(b"at home")
            return
        self.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
        self.wfile.write(b"\x81\x05" + self.rfile.read(len(FRAME))[-5:].upper())
        self.close_connection = True

    def do_PUT(self):
        self.respond(hashlib.sha256(self.rfile.read(int(self.headers["content-length"]))).hexdigest().encode())

    def respond(self, body):
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))


def use_websocket(host, address):
    context = ssl.create_default_context(cafile="root.pem")
    with context.wrap_socket(socket.create_connection((address, 443), 20), server_hostname=host) as connection:
        connection.sendall(
            f"GET / HTTP/1.1\r\nhost: {host}\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n".encode()
        )
        reader = connection.makefile("rb")
        while reader.readline().strip():
            pass
        connection.sendall(FRAME)
        sys.stdout.buffer.write(reader.read(7)[2:])


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Site).serve_forever()
    else:
        use_websocket(*sys.argv[2:])

"""Subscribes at one NATS server, and publishes at another. As NATS's libraries do, it waits 2 s for a greeting."""

import json
import select
import socket
import sys


def connect(host):
    connection = socket.create_connection((host, 4222), timeout=2)
    info = json.loads(connection.makefile().readline().removeprefix("INFO"))
    sys.stdout.write(f"{host} sees {info['client_ip']}\n")
    connection.sendall(b'CONNECT {"verbose": false}\r\n')
    return connection


subscriber, publisher = map(connect, sys.argv[1:])
subscriber.sendall(b"SUB orders 1\r\n")
received = b""
while b"hello" not in received:
    publisher.sendall(b"PUB orders 5\r\nhello\r\n")
    if select.select([subscriber], [], [], 0.2)[0]:
        received += subscriber.recv(4096)
sys.stdout.write("hello\n")

"""Calls port 8080 of all addresses of some networks in plain text without end, and prints each response.

A lost SYN is repeated only after a second, so it begins a new connection in each short interval.
"""

import asyncio
import ipaddress
import sys
import time

CONNECT_TIMEOUT = 0.1
RESPONSE_TIMEOUT = 1
PAUSE = 0.3
"""After a connection. No container restarts in less time."""


async def call(address):
    while True:
        try:
            reader, writer = await asyncio.wait_for(asyncio.open_connection(address, 8080), CONNECT_TIMEOUT)
        except TimeoutError:
            continue
        except OSError:
            await asyncio.sleep(CONNECT_TIMEOUT)
            continue
        writer.write(b"GET / HTTP/1.0\r\nHost: web\r\n\r\n")
        try:
            response = await asyncio.wait_for(reader.read(), RESPONSE_TIMEOUT)
        except OSError:
            response = b""
        writer.close()
        if body := response.partition(b"\r\n\r\n")[2].decode().strip():
            sys.stdout.write(f"{time.strftime('%T')} {address} {body}\n")
            sys.stdout.flush()
        await asyncio.sleep(PAUSE)


async def main():
    await asyncio.gather(*(call(str(each)) for text in sys.argv[1:] for each in ipaddress.ip_network(text).hosts()))


if __name__ == "__main__":
    asyncio.run(main())

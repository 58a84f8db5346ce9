"""Requests that stay open, to fill the memory or the connections of a ``RunningProxy``."""

import trio

from meshd.net.http.headers import ResponseHead


async def hang(stream, received):
    if stream.request.target.endswith(b"stream"):
        await stream.respond(ResponseHead(200, length=None), end=False)
    if len(stream.request.target) > 2:
        await trio.sleep_forever()
    await stream.respond(ResponseHead(200, length=0), end=True)


async def hold(proxy, target, count):
    connections = []
    for _ in range(count):
        connections.append(await proxy.connect(b"GET %b HTTP/1.1\r\nhost: x\r\n\r\n" % target if target else b"GET"))
        await trio.sleep(0.02)
    return connections

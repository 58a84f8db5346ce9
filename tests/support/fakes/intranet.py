"""A server that authenticates connections in the steps of NTLM and Negotiate, without the cryptography, and its users."""

from __future__ import annotations

import attrs

from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from tests.support.fakes.backends import FakeClient, get_on

REFUSED = (401, "")
FROM_PROXY = (
    (b"x-envoy-attempt-count", b"1"),
    (b"x-forwarded-for", b"192.0.2.1"),
    (b"forwarded", b"for=192.0.2.1"),
    (b"x-real-ip", b"192.0.2.1"),
    (b"via", b"1.1 cache"),
)
"""Headers that proxies add."""


class Intranet:
    """A behaviour for ``FakeUpstream``. It responds with the name of the connection's user, and ignores unknown tokens."""

    def __init__(self):
        self.served = []
        self._challenged = set()
        self._users = {}

    async def __call__(self, stream, received):
        connection, is_proxy = stream.connection, received.target == b"/proxy-authorization"
        credentials = received.headers.get(b"proxy-authorization" if is_proxy else b"authorization") or b""
        scheme, _, token = credentials.decode().partition(" ")
        step, _, name = token.partition(".")
        offer = "NTLM"
        if step == "hello":
            self._challenged.add(connection)
            self._users.pop(connection, None)
            offer = f"{scheme} challenge"
        elif step == "ticket" or (step == "proof" and connection in self._challenged):
            self._challenged.discard(connection)
            self._users[connection] = name
        user = self._users.get(connection, "")
        self.served.append(user)
        status, header = (407, b"proxy-authenticate") if is_proxy else (401, b"www-authenticate")
        head = (
            ResponseHead(200, length=len(user))
            if user
            else ResponseHead(status, Headers.of([(header, offer.encode())]))
        )
        await stream.respond(head, user.encode(), end=True)


@attrs.frozen
class User:
    """A client with one connection. Each request returns the status, and the user that the server saw."""

    name: str
    client: object
    scheme: str = "NTLM"
    header: str = "authorization"
    headers: tuple = ()

    @classmethod
    async def connect(cls, name, network, nursery, address, *, http2=False, **more):
        return cls(name, await FakeClient(network, nursery).connection(address, http2=http2), **more)

    @property
    def refusal(self):
        return REFUSED if self.header == "authorization" else (407, "")

    async def get(self, token=""):
        headers = Headers.of(self.headers)
        if token:
            headers.add(self.header.encode(), f"{self.scheme} {token}".encode())
        response = await get_on(self.client, RequestHead(b"GET", f"/{self.header}".encode(), b"shop.test", headers))
        return response.status, response.body.decode()

    async def begin_login(self):
        return await self.get("hello")

    async def finish_login(self, step="proof"):
        return await self.get(f"{step}.{self.name}")

    async def login(self):
        await self.begin_login()
        return await self.finish_login()

    async def send_junk(self):
        return await self.get("junk")

    def close(self):
        self.client.close()

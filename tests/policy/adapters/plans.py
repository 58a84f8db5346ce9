"""Adapters as users write them, for ``test_filter.py``: the mesh of a test finds them beside it."""

from __future__ import annotations

from collections.abc import Mapping

from meshd.policy import Answer, Request, Response


def adapter(request: Request) -> Answer | None:
    request.headers["x-seen"] = f"{request.method} {request.path} {request.query} {request.host} {request.caller}"
    if request.headers.get("X-Plan") == "free" and request.path.startswith("/reports"):
        return Answer(402, "reports are not in the free plan", {"X-Upgrade": "yes"})
    return None


class Counted:
    def __init__(self, settings: Mapping[str, str | int]) -> None:
        self.most = int(settings["most"])

    def request(self, request: Request) -> Answer | None:
        request.count("seen")
        customer = request.headers.get("customer", "")
        return None if request.take(customer, self.most, 60) else Answer(429, f"{customer} has had {self.most}")

    def response(self, response: Response) -> None:
        response.headers["x-status"] = str(response.status)
        response.headers["x-customer"] = response.request.headers.get("customer", "")
        response.headers.pop("x-hidden", None)


async def sized(request: Request, settings: Mapping[str, str | int]) -> Answer | None:
    body = await request.body(int(settings.get("most", 10)))
    return Answer(413, "too much") if body is None else Answer(200, body[::-1].decode())


def raises(request: Request) -> None:
    raise LookupError("oops")


class Redacted:
    def request(self, request: Request) -> None:
        request.headers["x-server-name"] = request.server_name

    async def response(self, response: Response) -> None:
        body = await response.body(20)
        response.headers["x-read"] = str(body is not None)
        if body is not None or "x-always" in response.request.headers:
            response.set_body((body or b"").replace(b"secret", b"*"))

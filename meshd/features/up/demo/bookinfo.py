"""The four services of Bookinfo (productpage, details, reviews, ratings) and their data.

The services, their paths and the format of their responses are those of Istio's Bookinfo sample, so that Istio's task
pages work here without changes. The texts are our own.

The applications do not know the mesh. A call to ``reviews:9080`` is an HTTP request to the local sidecar with this
Host header. The sidecar selects the workload, the protocol and the route. The applications forward the headers for
tracing, and ``end-user``, as every application in a mesh must do.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import logging
import re
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from importlib import resources
from typing import Any
from urllib.parse import parse_qs

import attrs
import trio

from meshd.errors import MeshdError
from meshd.features.up.demo.page import Hop, ProductPage, render

logger = logging.getLogger(__name__)


Json = dict[str, Any]

PRODUCTS: tuple[Json, ...] = (
    {
        "id": 0,
        "title": "The Comedy of Errors",
        "description": (
            "Two pairs of twins, separated by a shipwreck, end up in the same town without knowing it. "
            "Every message reaches the wrong person."
        ),
    },
)

RATINGS = {"Reviewer1": 5, "Reviewer2": 4}

# Seconds. v2 of reviews waits longer than productpage does. Istio's fault-injection task shows this bug. v3 does not
# have it.
RATINGS_TIMEOUT = {"v2": 10.0, "v3": 2.5}
# Seconds per attempt. productpage makes two attempts, so a visitor waits six seconds at most.
PAGE_TIMEOUT = 3.0
PAGE_TRIES = 2

STAR_COLOURS = {"v2": "black", "v3": "red"}

RATINGS_UNAVAILABLE = {"error": "Ratings service is currently unavailable"}
DETAILS_UNAVAILABLE = {"error": "Sorry, product details are currently unavailable for this book."}
REVIEWS_UNAVAILABLE = {"error": "Sorry, product reviews are currently unavailable for this book."}
Headers = tuple[tuple[bytes, bytes], ...]
FORWARDED_HEADERS = (
    b"x-request-id",
    b"traceparent",
    b"tracestate",
    b"b3",
    b"x-b3-traceid",
    b"x-b3-spanid",
    b"x-b3-parentspanid",
    b"x-b3-sampled",
    b"x-b3-flags",
    b"baggage",
    b"user-agent",
)
"""Headers that the applications forward to other services."""
STATIC = {"bookinfo.css": b"text/css; charset=utf-8", "book.svg": b"image/svg+xml"}
PRODUCT_PATH = re.compile(r"/api/v1/products/(\d+)(?:/(reviews|ratings))?")
LOGOUT_COOKIE = b"session=; Path=/; Max-Age=0; HttpOnly; SameSite=Lax"
MAX_USER_LENGTH = 40
"""Maximum characters of a user's name."""


def details_body(version: str, product: int) -> Json:
    """The response of the details service. v2 gets more data from the publisher."""
    book: Json = {
        "id": product,
        "author": "William Shakespeare",
        "year": 1595,
        "type": "paperback",
        "pages": 200,
        "publisher": "PublisherA",
        "language": "English",
        "ISBN-10": "1234567890",
        "ISBN-13": "123-1234567890",
    }
    if version == "v2":
        book |= {"publisher": "Dover Publications", "pages": 96, "ISBN-10": "0486424618", "ISBN-13": "978-0486424613"}
    return book


def ratings_body(product: int) -> Json:
    """The response of the ratings service."""
    return {"id": product, "ratings": dict(RATINGS)}


def reviews_body(version: str, product: int, rated: Mapping[str, Any] | None) -> Json:
    """The response of the reviews service.

    Args:
        version: v1 shows no stars, v2 black ones, v3 red ones.
        product: The book.
        rated: The response of ratings; None without one. v1 does not call ratings.
    """
    texts = {
        "Reviewer1": "I laughed from the first beating to the last. Read it aloud and give everyone two parts.",
        "Reviewer2": "Very funny, and over before one asks why nobody ever says where he has just been.",
    }
    answers: list[Json] = []
    for reviewer, text in texts.items():
        answer: Json = {"reviewer": reviewer, "text": text}
        if version in STAR_COLOURS:
            stars = (rated or {}).get("ratings", {}).get(reviewer)
            colour = STAR_COLOURS[version]
            answer["rating"] = {"stars": stars, "color": colour} if stars is not None else dict(RATINGS_UNAVAILABLE)
        answers.append(answer)
    return {"id": str(product), "podname": f"reviews-{version}", "clustername": "null", "reviews": answers}


@attrs.frozen
class Call:
    """A request for an application. ``path`` has no query; ``headers`` have lower-case names."""

    method: str
    path: str
    headers: Mapping[bytes, bytes]
    body: bytes = b""

    @property
    def caller(self) -> str:
        """The SPIFFE ID in the certificate that the sidecar received, "" without one (x-forwarded-client-cert)."""
        return self._of_certificate(r"URI=(spiffe://[^;,\"]+)")

    @property
    def certificate(self) -> str:
        """The SHA-256 of that certificate, in hexadecimal, "" without one."""
        return self._of_certificate(r"Hash=([0-9a-f]{64})")

    def _of_certificate(self, pattern: str) -> str:
        # Our own sidecar wrote the last element. Callers wrote those before it.
        last = self.headers.get(b"x-forwarded-client-cert", b"").decode("latin-1").rpartition(",")[2]
        match = re.search(pattern, last)
        return match[1] if match else ""

    def forwarded_headers(self) -> Headers:
        """The headers to forward with each call."""
        return tuple((name, self.headers[name]) for name in (*FORWARDED_HEADERS, b"end-user") if name in self.headers)


@attrs.frozen
class Response:
    """The response of an application."""

    status: int
    body: bytes
    content_type: bytes = b"application/json"
    headers: Headers = ()

    @classmethod
    def of_json(cls, value: Any, status: int = 200) -> Response:
        """A JSON response."""
        return cls(status, json.dumps(value).encode())


Fetch = Callable[[str, str, Headers], Awaitable[Response]]
"""``await fetch("reviews:9080", "/reviews/0", headers)``; raises MeshdError when there is no response."""
App = Callable[[Call], Awaitable[Response]]

NOT_FOUND = Response.of_json({"error": "no such page"}, 404)


def hop_info(service: str, version: str, call: Call) -> dict[str, str]:
    """Data that a service adds to its response, so that the page can show which workloads were involved."""
    return {"service": service, "version": version, "caller": call.caller, "certificate": call.certificate}


def product_of(path: str, prefix: str) -> int | None:
    """The product's number in ``/prefix/N``, None when there is none."""
    number = path.removeprefix(prefix)
    return (
        int(number) if path.startswith(prefix) and number.isascii() and number.isdigit() and len(number) < 10 else None
    )


def health(call: Call) -> Response | None:
    """``/health``, which every service has."""
    return Response.of_json({"status": "healthy"}) if call.path == "/health" else None


async def _product_data(service: str, version: str, body_of: Callable[[int], Json], call: Call) -> Response:
    product = product_of(call.path, f"/{service}/")
    if product is None:
        return health(call) or NOT_FOUND
    return Response.of_json(body_of(product) | {"hops": [hop_info(service, version, call)]})


def details(version: str) -> App:
    """The details service."""
    return partial(_product_data, "details", version, partial(details_body, version))


def ratings(version: str) -> App:
    """The ratings service."""
    return partial(_product_data, "ratings", version, ratings_body)


def reviews(version: str, fetch: Fetch) -> App:
    """The reviews service; v2 and v3 ask ratings."""

    async def app(call: Call) -> Response:
        product = product_of(call.path, "/reviews/")
        if product is None:
            return health(call) or NOT_FOUND
        hops = [hop_info("reviews", version, call)]
        rated = None
        if version in RATINGS_TIMEOUT:
            rated = await fetch_json(
                fetch, "ratings:9080", f"/ratings/{product}", call.forwarded_headers(), RATINGS_TIMEOUT[version]
            )
            hops += (rated or {}).get("hops", [])
        return Response.of_json(reviews_body(version, product, rated) | {"hops": hops})

    return app


async def fetch_json(
    fetch: Fetch, authority: str, path: str, headers: Headers, seconds: float
) -> dict[str, Any] | None:
    """A service's JSON response; None when it failed, was too late or was not valid (the log has the reason)."""
    try:
        with trio.fail_after(seconds):
            answer = await fetch(authority, path, headers)
        value = json.loads(answer.body) if answer.status == 200 else None
    except trio.TooSlowError:
        logger.warning("the service did not respond in time", extra={"service": authority, "seconds": seconds})
    except (MeshdError, ValueError) as error:
        logger.warning("no answer", extra={"service": authority, "error": str(error)})
    else:
        if isinstance(value, dict):
            return value
        logger.warning("the response is not usable", extra={"service": authority, "status": answer.status})
    return None


@attrs.frozen
class ProductPageApp:
    """The productpage: pages for people, an API for programs, login and logout."""

    version: str
    fetch: Fetch
    session_key: bytes = attrs.field(repr=False)

    async def __call__(self, call: Call) -> Response:
        """Handle one request."""
        if call.path == "/productpage":
            return await self._page(call)
        if call.path == "/login" and call.method == "POST":
            return self._login(call)
        if call.path in {"/login", "/logout"}:
            return self._redirect(LOGOUT_COOKIE)
        if call.path.startswith("/static/"):
            return self._static(call.path.removeprefix("/static/"))
        if call.path == "/api/v1/products":
            return Response.of_json(PRODUCTS)
        if match := PRODUCT_PATH.fullmatch(call.path):
            return await self._api(call, int(match[1]), match[2] or "")
        return health(call) or NOT_FOUND

    async def _page(self, call: Call) -> Response:
        user = self._user(call)
        responses: dict[str, dict[str, Any]] = {}

        async def look_up(service: str, missing: dict[str, str]) -> None:
            responses[service] = await self._fetch(service, 0, self._headers(call, user)) or missing

        # Errors of the services raise nothing here. A bug in either function ends the process.
        async with trio.open_nursery() as page_nursery:
            page_nursery.start_soon(look_up, "details", DETAILS_UNAVAILABLE)
            page_nursery.start_soon(look_up, "reviews", REVIEWS_UNAVAILABLE)
        hops = [hop_info("productpage", self.version, call)]
        hops += [*responses["details"].get("hops", ()), *responses["reviews"].get("hops", ())]
        page = ProductPage(
            product=PRODUCTS[0],
            details=responses["details"],
            reviews=responses["reviews"],
            hops=[Hop(**entry) for entry in hops],
            user=user,
        )
        return Response(200, render(page).encode(), b"text/html; charset=utf-8", ((b"cache-control", b"no-store"),))

    async def _api(self, call: Call, product: int, part: str) -> Response:
        if product >= len(PRODUCTS):
            return Response.of_json({"error": "no such product"}, 404)
        service = part or "details"
        answer = await self._fetch(service, product, self._headers(call, self._user(call)))
        if answer is None:
            return Response.of_json({"error": f"{service} does not respond"}, 503)
        return Response.of_json(answer)

    async def _fetch(self, service: str, product: int, headers: Headers) -> dict[str, Any] | None:
        for _ in range(PAGE_TRIES):
            answer = await fetch_json(self.fetch, f"{service}:9080", f"/{service}/{product}", headers, PAGE_TIMEOUT)
            if answer is not None:
                return answer
        return None

    def _headers(self, call: Call, user: str) -> Headers:
        passed = tuple(item for item in call.forwarded_headers() if item[0] != b"end-user")
        return (*passed, (b"end-user", user.encode())) if user else passed

    def _static(self, name: str) -> Response:
        if name not in STATIC:
            return NOT_FOUND
        content = resources.files("meshd.features.up.demo").joinpath("static", name).read_bytes()
        return Response(200, content, STATIC[name], ((b"cache-control", b"max-age=3600"),))

    def _login(self, call: Call) -> Response:
        form = parse_qs(call.body.decode("latin-1"), max_num_fields=8)
        user = form.get("username", [""])[0]
        # The name becomes a header, so only visible ASCII is allowed.
        user = "".join(character for character in user if "!" <= character <= "~")[:MAX_USER_LENGTH]
        if not user:
            return self._redirect(LOGOUT_COOKIE)
        name = base64.urlsafe_b64encode(user.encode())
        return self._redirect(b"session=%b.%b; Path=/; HttpOnly; SameSite=Lax" % (name, self._sign(name)))

    def _redirect(self, cookie: bytes) -> Response:
        return Response(302, b"", b"text/plain", ((b"location", b"/productpage"), (b"set-cookie", cookie)))

    def _sign(self, name: bytes) -> bytes:
        return hmac.new(self.session_key, name, hashlib.sha256).hexdigest().encode()

    def _user(self, call: Call) -> str:
        """The logged-in user from the cookie of the login; "" without a valid cookie."""
        for pair in call.headers.get(b"cookie", b"").split(b";"):
            key, _, value = pair.strip().partition(b"=")
            name, _, signature = value.rpartition(b".")
            if key == b"session" and name and hmac.compare_digest(signature, self._sign(name)):
                return base64.urlsafe_b64decode(name).decode("ascii")
        return ""

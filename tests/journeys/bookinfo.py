"""Istio's Bookinfo as fake services: the page asks details and reviews, reviews v2 and v3 ask ratings."""

from __future__ import annotations

import json
import re
from typing import Any

import attrs
import trio

from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import TlsSettings, mesh_context
from meshd.errors import MeshdError
from meshd.net.tls.connection import wrap_client
from meshd.testing import Action, Answer, Gateway, Mesh, Received, Service, Workload, respond
from tests.support.builders.corpus import corpus_path

NETWORKING = "istio/samples/bookinfo/networking"
PATIENCE = 10.0
"""Seconds that one application waits for another."""


async def _ask(request: Received, url: str) -> dict[str, Any]:
    """What another service says, with the user's name passed on as applications must."""
    headers = {"end-user": request.headers["end-user"]} if "end-user" in request.headers else {}
    try:
        answer = await request.call("GET", url, headers=headers, timeout=PATIENCE)
    except MeshdError as error:
        return {"status": 0, "error": str(error)}
    said = json.loads(answer.body) if answer.headers.get("content-type") == "application/json" else {}
    return {"status": answer.status, **said}


def _json(said: dict[str, Any]) -> Action:
    return respond(200, json.dumps(said), {"content-type": "application/json"})


def _plain(request: Received) -> Action:
    return _json({"by": request.served_by})


async def _with_ratings(request: Received) -> Action:
    return _json({"by": request.served_by, "ratings": await _ask(request, "http://ratings:9080/ratings/0")})


async def _page(request: Received) -> Action:
    said: dict[str, Any] = {"by": request.served_by}

    async def part(name: str, url: str) -> None:
        said[name] = await _ask(request, url)

    async with trio.open_nursery() as parts:
        parts.start_soon(part, "details", "http://details:9080/details/0")
        parts.start_soon(part, "reviews", "http://reviews:9080/reviews/0")
    return _json(said)


@attrs.frozen
class Page:
    """The page as a browser sees it."""

    answer: Answer
    details: dict[str, Any]
    reviews: dict[str, Any]

    @property
    def ratings(self) -> dict[str, Any] | None:
        """What the reviews got from ratings, None when they asked nobody."""
        found = self.reviews.get("ratings")
        assert found is None or isinstance(found, dict)
        return found


@attrs.frozen
class Bookinfo:
    """The services of the sample, in a mesh."""

    mesh: Mesh
    gateway: Gateway
    productpage: Service
    details: Service
    reviews: Service
    ratings: Service

    async def page(self, user: str = "") -> Page:
        """Look at the page through the gateway."""
        headers = {"end-user": user} if user else {}
        answer = await self.gateway.call("GET", "http://bookinfo.example.com:8080/productpage", headers=headers)
        assert answer.status == 200, answer
        said = json.loads(answer.body)
        return Page(answer, said["details"], said["reviews"])


async def open_bookinfo(mesh: Mesh) -> Bookinfo:
    """Bookinfo with its gateway and its subsets, as Istio's task pages begin."""
    account = "bookinfo-{}".format
    productpage = await mesh.service("productpage", versions={"v1": _page}, account=account("productpage"))
    details = await mesh.service("details", versions={"v1": _plain, "v2": _plain}, account=account("details"))
    reviews = await mesh.service(
        "reviews", versions={"v1": _plain, "v2": _with_ratings, "v3": _with_ratings}, account=account("reviews")
    )
    ratings = await mesh.service("ratings", versions={"v1": _plain}, account=account("ratings"))
    gateway = await mesh.gateway()
    bookinfo = Bookinfo(mesh, gateway, productpage, details, reviews, ratings)
    await mesh.apply(
        *(corpus_path(f"{NETWORKING}/{name}.yaml") for name in ("bookinfo-gateway", "destination-rule-all"))
    )
    return bookinfo


REVIEWS_URL = "http://reviews:9080/"
MINUTE = 60.0
TEN_MINUTES = 10 * MINUTE


async def page_and_reviews(mesh: Mesh) -> Workload:
    """A page and reviews; returns the page's workload."""
    await mesh.service("reviews", versions={"v1": respond()})
    return (await mesh.service("productpage")).workload


def add_reviews(mesh: Mesh, *resources: str, **versions: object) -> Service:
    """The page and reviews with these resources; they start with the first call."""
    reviews = mesh.service("reviews", **versions)
    mesh.service("productpage")
    mesh.apply(*resources)
    return reviews


async def statuses(mesh: Mesh, count: int, headers: dict[str, str] | None = None) -> list[int]:
    """Of the page's requests to reviews."""
    return [(await mesh.call("productpage", "GET http://reviews/", headers=headers or {})).status for _ in range(count)]


def seen_certificate(mesh: Mesh) -> str:
    """The hash of the page's certificate as the last request's server saw it."""
    header = mesh.services["reviews"].requests[-1].headers["x-forwarded-client-cert"]
    found = re.search(r"Hash=([0-9a-f]{64});", header)
    assert found, header
    return found[1]


async def call_reviews(mesh: Mesh) -> None:
    answer = await mesh.call("productpage", "GET", REVIEWS_URL)
    assert (answer.status, answer.mtls) == (200, True), answer


def cut_between_sidecars(mesh: Mesh) -> None:
    """Cut every connection that goes into a sidecar of reviews."""
    inbound = mesh.workload("reviews").inbound
    for wire in mesh.wires():
        if wire.server.local == inbound:
            wire.cut()


async def ask_as(mesh: Mesh, identity: Identity) -> str:
    """A request to reviews' sidecar from outside of the mesh, with a certificate of somebody's own."""
    connection = await mesh.network.machine("10.9.0.1").connect(mesh.workload("reviews").inbound)
    context = mesh_context(identity, TlsSettings(("istio-http/1.1",)), server=False, wall_clock=mesh.wall_clock)
    try:
        secured = await wrap_client(connection, context)
        await secured.send(b"GET / HTTP/1.1\r\nHost: reviews\r\nConnection: close\r\n\r\n")
        return (await secured.receive()).decode().partition("\r\n")[0] or "refused"
    except MeshdError:
        return "refused"


def root_counts(mesh: Mesh) -> set[int]:
    """How many roots the proxies trust."""
    return {each.proxy.identity.bundle_pem.count("BEGIN CERTIFICATE") for each in mesh.workloads}

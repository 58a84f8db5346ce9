"""Each feature breaks in turn in a mesh that was green. A client then fails, and ``meshd check`` names the cause and a fix.

The mesh runs on simulated time. ``test_gateways.py`` has the faults that need processes.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import attrs
import pytest
import trio

from meshd.app.settings import AcmeSettings
from meshd.certs.acme.records import CertificateRecord, IssuedCertificate
from meshd.certs.acme.snapshot import OrderedCertificates
from meshd.certs.acme.storage import StateFiles
from meshd.control.api.operator import handlers
from meshd.control.api.requests import Refusal
from meshd.control.health.verdict import build_verdict
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.protocol.messages.health import Line
from meshd.units import DAYS
from tests.robustness.failed_parts.mesh import DEADLINE, FailingMesh, open_failing_mesh
from tests.support.builders.resources import (
    dns_service,
    gateway,
    ingress_policy,
    mesh_config,
    peer_authentication,
    resource,
)
from tests.support.builders.tokens import Signer

pytestmark = pytest.mark.slow

ROOT = "istio-system"
SHOP, BLOG = "https://shop.test/", "https://blog.test/"
ACME = AcmeSettings("a@example.com", "https://ca.test/directory")


def server(hosts: str, tls: str = "mode: SIMPLE, credentialName: shop", port: int = 443) -> str:
    return f"{{port: {{number: {port}, name: https-{len(tls)}-{port}, protocol: HTTPS}}, hosts: [{hosts}], tls: {{{tls}}}}}"


def route(host: str, destination: str = "host: web.default.svc.cluster.local, port: {number: 9080}") -> str:
    spec = f"{{hosts: [{host}], gateways: [gw], http: [{{route: [{{destination: {{{destination}}}}}]}}]}}"
    return resource("VirtualService", host.partition(".")[0], spec, namespace=ROOT)


class Site:
    """A gateway that publishes the service ``web`` with HTTPS. ``parts`` are its documents."""

    def __init__(self, mesh: FailingMesh) -> None:
        self.mesh, self.url, self.headers = mesh, SHOP, {}
        self.parts = {"gateway": gateway(server("shop.test"), namespace=ROOT), "route": route("shop.test")}
        self.parts["secret"] = self.secret("shop", "shop.test")

    async def start(self, **settings) -> None:
        self.mesh.documents = "".join(self.parts.values())
        self.control = await self.mesh.control("a", **settings)
        self.web, self.edge = await self.mesh.sidecar("web"), await self.mesh.gateway("edge")

    def issue(self, host: str, seconds: float = 60 * DAYS):
        now = self.mesh.clocks()
        return self.mesh.ca.issue(dns=(host,), not_before=now - 3600, not_after=now + seconds)

    def secret(self, name: str, host: str, seconds: float = 60 * DAYS) -> str:
        made = self.issue(host, seconds)
        values = {"tls.crt": made.chain_pem, "tls.key": made.key_pem}
        data = {key: b64encode(text.encode()).decode() for key, text in values.items()}
        return resource("Secret", name, data, namespace=ROOT)

    def put(self, **parts: str) -> None:
        self.parts |= parts
        self.control.put("".join(self.parts.values()))

    def add_blog(self, secret: str = "") -> None:
        servers = f"{server('shop.test')}, {server('blog.test', 'mode: SIMPLE, credentialName: my-blog')}"
        self.url = BLOG
        blog = route("blog.test") + (secret or self.secret("my-blog", "blog.test"))
        self.put(gateway=gateway(servers, namespace=ROOT), blog=blog)

    async def works(self) -> bool:
        try:
            answer = await self.edge.call(f"GET {self.url}", headers=self.headers, trust=self.mesh.ca.pem, timeout=4)
        except MeshdError:
            return False
        return answer.status == 200

    async def check(self, identity: str = "") -> list[Line]:
        """The problems that the command shows."""
        components = self.control.components
        if identity:
            lines = (await components.api_context.health.answer(identity)).lines
        else:
            lines = build_verdict(await components.api.health.local_facts(analyze=True)).lines
        return [line for line in lines if line.state != "ok"]

    async def expect(self, state: str, words: str, identity: str = "") -> None:
        lines = await self.check(identity)
        assert any(line.state == state and words in " ".join((line.text, *line.details)) for line in lines), lines
        assert all(line.hint for line in lines), lines


@asynccontextmanager
async def open_site(directory: Path, **settings):
    async with open_failing_mesh(directory) as mesh:
        site = Site(mesh)
        await site.start(**settings)
        await trio.sleep(2)
        assert await site.check() == []
        assert await site.works()
        yield site


class Breakage(NamedTuple):
    apply: Callable[[Site], Awaitable[None]]
    words: str
    state: str
    needs_requests: bool
    """Whether only requests can show it."""


BREAKAGES: list[Breakage] = []


def breakage(words: str, state: str = "error", *, needs_requests: bool = False):
    return lambda function: BREAKAGES.append(Breakage(function, words, state, needs_requests))


# Listeners.


@breakage("cannot listen on :8443")
async def taken_port(site: Site) -> None:
    site.other = site.mesh.machines.network.machine(site.edge.ip).listen(Address("", 8443))
    site.url = "https://shop.test:8443/"
    site.put(gateway=gateway(f"{server('shop.test')}, {server('shop.test', port=8443)}", namespace=ROOT))


@breakage("have a closed listener it does not listen at")
async def closed_listener(site: Site) -> None:
    site.edge.proxy.engine.acceptors[0].stop_listening()


@breakage("because it was drained (at edge")
async def drained_gateway(site: Site) -> None:
    await site.edge.proxy.admin("/drain", "POST")


@breakage("because it was drained (at web")
async def drained_sidecar(site: Site) -> None:
    await site.web.sidecar.admin("/drain", "POST")


@breakage("istio=other", "warning")
async def gateway_that_selects_no_proxy(site: Site) -> None:
    site.put(gateway=gateway(server("shop.test"), namespace=ROOT, selector="istio: other"))


@breakage("edge")
async def dead_gateway(site: Site) -> None:
    await site.edge.proxy.kill()


# Certificates.


@breakage("Secret istio-system/shop: it has expired")
async def certificate_that_expires_without_a_change(site: Site) -> None:
    site.put(secret=site.secret("shop", "shop.test", 10))


@breakage("Secret istio-system/shop: there is no certificate")
async def deleted_secret(site: Site) -> None:
    site.put(secret="")


@breakage("not valid for blog.test")
async def certificate_of_another_host(site: Site) -> None:
    site.add_blog(site.secret("my-blog", "shop.test"))


@breakage("not valid for blog.test", "warning")
async def route_that_the_certificate_of_a_wildcard_server_lacks(site: Site) -> None:
    site.url = BLOG
    site.put(gateway=gateway(server("'*'"), namespace=ROOT), blog=route("blog.test"))


@breakage("cannot verify clients")
async def missing_roots_for_clients(site: Site) -> None:
    site.put(gateway=gateway(server("shop.test", "mode: MUTUAL, credentialName: shop"), namespace=ROOT))


def refuse_secrets(site: Site) -> None:
    def refuse(*_):
        raise Refusal(429, "too_many_requests", "too many requests", retry_after=1.0)

    site.control.components.api.polling._secrets = refuse


@breakage("it cannot download its configuration")
async def secret_that_is_not_delivered(site: Site) -> None:
    refuse_secrets(site)
    site.add_blog()


@breakage("it cannot download its configuration")
async def new_gateway_that_never_finishes_its_download(site: Site) -> None:
    refuse_secrets(site)
    await site.edge.proxy.stop()
    (site.mesh.directory / "edge/secrets.json").unlink()
    site.edge.proxy.start()


@breakage("Secret istio-system/shop: the proxy has not received it")
async def secret_that_the_gateway_has_lost(site: Site) -> None:
    site.edge.proxy.program.proxy.parts.credentials.secrets.current = {}


async def close_upstream_connections(site: Site) -> None:
    """An open connection continues after the end of its certificates."""
    await site.edge.proxy.restart()
    await trio.sleep(1)


@breakage("mesh certificate")
async def expired_workload_certificates(site: Site) -> None:
    await close_upstream_connections(site)
    site.mesh.clocks.leap(2 * DAYS)


@breakage("is silent web.")
async def clock_of_a_sidecar_that_is_ahead(site: Site) -> None:
    await close_upstream_connections(site)
    site.mesh.clocks.off[site.web.ip] = 2 * DAYS


# The services that a gateway calls.


@breakage("issuer.example", needs_requests=True)
async def unreachable_key_set(site: Site) -> None:
    site.headers = {"authorization": f"Bearer {Signer().token(iss='issuer', exp=site.mesh.clocks() + 3600)}"}
    rules = "jwtRules: [{issuer: issuer, jwksUri: 'https://issuer.example/keys'}]"
    site.put(policy=ingress_policy("RequestAuthentication", "tokens", rules))


@breakage("need to check requests", needs_requests=True)
async def unreachable_authorizer(site: Site) -> None:
    provider = "{name: authorizer, envoyExtAuthzHttp: {service: authorizer.example, port: 80}}"
    policy = ingress_policy("AuthorizationPolicy", "p", "action: CUSTOM, provider: {name: authorizer}, rules: [{}]")
    site.put(policy=mesh_config(f"extensionProviders: [{provider}]") + dns_service("a", "authorizer.example") + policy)


@breakage("need to check requests", needs_requests=True)
async def unreachable_rate_limit_service(site: Site) -> None:
    descriptors = "[{entries: [{key: generic_key, value: all}]}]"
    service = (
        f"service: {{host: limits.example, port: 81, domain: shop, failureModeDeny: true, descriptors: {descriptors}}}"
    )
    entry = dns_service("limits", "limits.example", "{number: 81, name: grpc, protocol: GRPC}")
    site.put(policy=entry + ingress_policy("RateLimit", "limit", service))


@breakage("cannot load a list")
async def unreachable_list(site: Site) -> None:
    site.put(policy=ingress_policy("AccessList", "allowed", "action: ALLOW, url: 'https://lists.example/allowed.txt'"))


# The way to the application.


@breakage("no application listens at")
async def stopped_application(site: Site) -> None:
    await site.web.app.stop()


@breakage("of the last", needs_requests=True)
async def failing_application(site: Site) -> None:
    site.web.app.behave(500)


@breakage("nowhere")
async def route_to_an_unknown_service(site: Site) -> None:
    site.put(route=route("shop.test", "host: nowhere.default.svc.cluster.local"))


@breakage("v9")
async def route_to_an_unknown_subset(site: Site) -> None:
    site.put(route=route("shop.test", "host: web.default.svc.cluster.local, subset: v9, port: {number: 9080}"))


@breakage("DISABLE", "warning")
async def plain_text_to_a_strict_service(site: Site) -> None:
    rule = "{host: web.default.svc.cluster.local, trafficPolicy: {tls: {mode: DISABLE}}}"
    site.put(policy=peer_authentication("{mtls: {mode: STRICT}}") + resource("DestinationRule", "web", rule))


@breakage("gone.example", needs_requests=True)
async def host_without_an_address(site: Site) -> None:
    site.put(route=dns_service("gone", "gone.example") + route("shop.test", "host: gone.example"))


@pytest.mark.parametrize("case", BREAKAGES, ids=lambda each: each.apply.__name__)
@pytest.mark.sample(7)
async def test_each_breakage_is_named(case: Breakage, tmp_path: Path, autojump_clock) -> None:
    async with open_site(tmp_path) as site:
        await case.apply(site)
        deadline = trio.current_time() + DEADLINE
        while trio.current_time() < deadline:
            await trio.sleep(1)
            if case.needs_requests:
                await site.works()
        await site.expect(case.state, case.words)
        assert not await site.works()


async def test_a_certificate_that_does_not_fit_into_the_response_is_judged(tmp_path, monkeypatch, autojump_clock):
    monkeypatch.setattr(handlers, "MAX_LISTED_CERTIFICATES", 1)
    async with open_site(tmp_path) as site:
        site.add_blog(site.secret("my-blog", "other.test"))
        await trio.sleep(2)
        await site.expect("error", "at least 1 of 2 server certificates causes TLS errors Secret istio-system/my-blog")


async def test_renewals_and_restarts_stay_green(tmp_path: Path, autojump_clock) -> None:
    async with open_site(tmp_path) as site:
        site.add_blog()
        await site.mesh.gateway("second")
        await trio.sleep(DEADLINE)
        await site.edge.proxy.stop()
        await site.mesh.stay_green(8)
        for step in (site.edge.proxy.restart, site.control.restart, trio.lowlevel.checkpoint):
            await step()
            site.put(secret=site.secret("shop", "shop.test"))
            for _ in range(8):
                await trio.sleep(1)
                assert await site.check() == []


async def test_automatic_certificates(tmp_path: Path, autojump_clock) -> None:
    async with open_failing_mesh(tmp_path) as mesh:
        site, now = Site(mesh), mesh.clocks()
        made, files = site.issue("shop.test"), StateFiles(tmp_path / "a", ACME.directory)
        files.prepare()
        issued = IssuedCertificate(made.chain_pem, made.key_pem, now, made.not_after, renew_at=now + 40 * DAYS)
        files.write(CertificateRecord("shop.test", issued))
        await site.start(acme=ACME)
        site.control._store._loader.without_certificate = site.control.program.settings.without_certificate
        site.put(gateway=gateway(server("shop.test", "mode: SIMPLE"), namespace=ROOT), secret="")
        await trio.sleep(3)
        assert (await site.check(), await site.works()) == ([], True)

        publisher = site.control.components.publisher
        publisher.publish(attrs.evolve(publisher.mesh, ordered_certificates=OrderedCertificates()))
        await trio.sleep(3)
        assert not await site.works()
        for identity in ("", site.edge.proxy.identity.spiffe_id):
            await site.expect("error", "of shop.test: the control plane has it, but", identity)

        # The authority accepts connections, and does not respond.
        mesh.machines.resolver.names["ca.test"] = ("10.9.9.9",)
        authority = mesh.machines.network.machine("10.9.9.9").listen(Address("", 443))
        site.put(gateway=gateway(server("shop.test, blog.test", "mode: SIMPLE"), namespace=ROOT))
        await trio.sleep(3)
        assert {line.state for line in await site.check()} == {"warning"}
        await site.expect("warning", "of blog.test: it has not been issued yet; the order is in progress")
        authority.close()
        await trio.sleep(4 * DEADLINE)
        await site.expect("error", "of blog.test: it has not been issued: ")

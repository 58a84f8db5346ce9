"""In a generated mesh, calls through real proxies have the outcomes of the dry run, in its shares.

``tests/support/agreement.py`` compares each proxy by itself. This also compares what one hop passes to the next.
"""

from __future__ import annotations

import math
from collections import Counter
from random import Random

import attrs
import pytest
import trio

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.decision import Verdict
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest, RequestOptions
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.proxy.addresses import Binding, Bindings
from tests.support.builders.documents import documents
from tests.support.builders.resources import (
    app_service,
    http_gateway,
    mesh_config,
    resource,
    static_service,
    workload_entry,
)
from tests.support.builders.scopes import HASH
from tests.support.builders.tls import IdentityHolder, issue, proxy_tls
from tests.support.builders.tokens import Signer, basic
from tests.support.fakes.backends import FakeClient, FakeUpstream, answer
from tests.support.mesh.engine import RunningProxy
from tests.support.seeds import more_ranges, range_id

PORT = 9080
CLIENT, LOGIN, WITHOUT_SIDECAR = "203.0.113.9", "10.0.0.9", "10.0.1.9"
VERSIONS = {"10.0.1.1": "v1", "10.0.1.2": "v1", "10.0.1.3": "v2"}
GATEWAY = ProxyAttributes("gateway", "istio-system", "door", "door", (("istio", "ingressgateway"),), "10.0.0.1")
CALLER = ProxyAttributes(service_account="caller", name="caller", labels=(("app", "caller"),), address="10.0.0.2")
SERVERS = tuple(
    ProxyAttributes(
        service_account="web", labels=(("app", "web"), ("version", version)), address=address, app_ports=(PORT,)
    )
    for address, version in VERSIONS.items()
)
IDENTITIES = {scope.identity: issue(scope.identity) for scope in (GATEWAY, CALLER, *SERVERS)}
SIGNER = Signer()
TOKEN = SIGNER.token()
BASE = "".join(
    (
        mesh_config("extensionProviders: [{name: login, envoyExtAuthzHttp: {service: login.test, port: 80}}]"),
        static_service("login.test", LOGIN),
        app_service("web", f"{{name: http, port: 80, targetPort: {PORT}}}"),
        http_gateway("door"),
        *(workload_entry(f"web-{ip[-1]}", ip, f"app: web, version: {name}", "web") for ip, name in VERSIONS.items()),
        workload_entry("web-9", WITHOUT_SIDECAR, "app: web, version: v3"),
    )
)
TARGETS = ("/", "/a", "/a/b", "/b", "/v1/a", "/v1/b?x=1", "/v1/../a", "/%61", "/A")
CALLS, REPEATS, SAMPLES = 8, 3, 100
"""The calls in one mesh, how often each is sent, and how often the one whose shares are compared."""


class Generator(Random):
    """Resources and calls with few names, so that they concern each other."""

    def any(self, *choices):
        return self.choice(choices)

    def some(self, chance, **fields):
        return {name: value for name, value in fields.items() if self.random() < chance}

    def match(self):
        uri = self.any({"prefix": "/v1/"}, {"prefix": "/a"}, {"regex": "/(a|b)"}, {"prefix": "/"})
        return [{"uri": uri, **self.some(0.15, headers={"role": {"exact": "admin"}}, method={"exact": "GET"})}]

    def rewrite(self):
        return self.any({"uri": "/"}, {"uri": "/a"}, {"uri": "/b"}, {"authority": "inner.test"})

    def headers(self):
        return {"request": self.any({"set": {"role": "admin"}}, {"set": {"role": "guest"}}, {"remove": ["role"]})}

    def destination(self, weight):
        subset = self.any("v1", "v1", "v1", "v2", "v2", "v2", "v3", "", "", "empty", "missing")
        destination = {"host": "web", **({"subset": subset} if subset else {})}
        return {"destination": destination, "weight": weight, **self.some(0.2, headers=self.headers())}

    def route(self):
        if self.random() < 0.1:
            return self.any({"redirect": {"uri": "/moved"}}, {"directResponse": {"status": 202}})
        weights = self.any([100], [60, 40], [10, 90], [0, 100], [50, 25, 25])
        return {
            "route": [self.destination(weight) for weight in weights],
            **self.some(0.4, rewrite=self.rewrite(), headers=self.headers()),
            **self.some(0.1, fault={"abort": {"httpStatus": 418, "percentage": {"value": self.any(40, 100)}}}),
        }

    def routes(self, name, host, gateway):
        rules = [{"match": self.match(), **self.route()} for _ in range(self.any(1, 2))]
        # A retry would select another endpoint, and so change the shares.
        rules = [{**rule, "retries": {"attempts": 0}} if "route" in rule else rule for rule in (*rules, self.route())]
        spec = {"hosts": [host], "gateways": [gateway], "http": rules[: self.any(-1, 3, 3, 3)]}
        return resource("VirtualService", name, spec)

    def operation(self):
        paths = {self.any("paths", "paths", "notPaths"): [self.any("/a", "/a/*", "/b", "/v1/*")]}
        return [{"operation": self.any(paths, paths, paths, {"hosts": ["inner.test"]}, {"methods": ["POST"]})}]

    def rule(self):
        source = self.any(
            {"principals": ["*/sa/caller"]}, {"namespaces": ["istio-system"]}, {"requestPrincipals": ["*"]}
        )
        role = {"key": "request.headers[role]", self.any("values", "notValues"): ["admin"]}
        return self.any(
            {"to": self.operation()}, {"to": self.operation()}, {"from": [{"source": source}]}, {"when": [role]}
        )

    def header_rule(self):
        change = self.any({"rewrite": self.rewrite()}, {"rewrite": self.rewrite()}, {"headers": self.headers()})
        return {"match": self.match(), **change}

    def policy(self, name):
        scope = {"to": self.operation()}
        tokens = {"issuer": "me", "jwks": SIGNER.jwks, "fromHeaders": [{"name": "token"}]}
        kind, spec = self.any(
            ("AuthorizationPolicy", {"action": "ALLOW", "rules": [self.rule(), self.rule()]}),
            ("AuthorizationPolicy", {"action": self.any("DENY", "DENY", "AUDIT"), "rules": [self.rule()]}),
            ("AuthorizationPolicy", {"action": "CUSTOM", "provider": {"name": "login"}, "rules": [scope]}),
            ("RequestAuthentication", {"jwtRules": [tokens | self.some(0.5, forwardOriginalToken=True)]}),
            ("PeerAuthentication", {"mtls": {"mode": self.any("STRICT", "PERMISSIVE", "DISABLE")}}),
            ("HeaderPolicy", {"rules": [self.header_rule()]}),
            ("HeaderPolicy", {"rules": [self.header_rule(), self.header_rule()]}),
            (
                "AccessList",
                {"action": self.any("ALLOW", "DENY"), "by": "request.headers[role]", "entries": ["admin"], **scope},
            ),
            ("Password", {"secret": "users", **scope}),
            ("RateLimit", {"limits": [{"requests": 10_000, "per": "minute"}]}),
        )
        labels = self.any({"istio": "ingressgateway"}, {"app": "web"}, {"version": "v1"}, {"version": "v2"})
        namespace = "istio-system" if "istio" in labels else "default"
        return resource(kind, name, {"selector": {"matchLabels": labels}, **spec}, namespace=namespace)

    def mesh(self):
        subsets = [{"name": name, "labels": {"version": name}} for name in ("v1", "v2", "v3", "empty")]
        tls = {"tls": {"mode": "DISABLE"}}
        rule = resource(
            "DestinationRule", "web", {"host": "web", "subsets": subsets, **self.some(0.1, trafficPolicy=tls)}
        )
        policies = [self.policy(f"p{number}") for number in range(self.any(2, 4, 6))]
        return "".join((rule, self.routes("door", "*", "door"), self.routes("web", "web", "mesh"), *policies))

    def request(self):
        headers = self.some(0.5, role=self.any("admin", "guest"), token=TOKEN)
        if self.random() < 0.7:
            headers |= basic("ann:secret")
        target = self.any(*TARGETS)
        if self.random() < 0.5:
            request = ExplainRequest(url=f"http://a.test{target}", through="door")
            options = RequestOptions(tuple(headers.items()), client=CLIENT)
        else:
            request = ExplainRequest(url=f"http://web{target}", sender="default/caller")
            options = RequestOptions(tuple(headers.items()))
        return attrs.evolve(request, method=self.any("GET", "GET", "POST"), options=options)


@attrs.frozen
class Ending:
    """The status of a call, and the request that an application got."""

    status: int
    version: str = ""
    url: str = ""
    role: str | None = None


@attrs.define
class RunningMesh:
    """A gateway, a caller's sidecar, and the applications of ``web``."""

    nursery: trio.Nursery
    config: MeshConfiguration
    network: MemoryNetwork = attrs.field(factory=MemoryNetwork)
    entrances: dict[str, tuple[FakeClient, Address]] = attrs.field(factory=dict)
    received: list[Ending] = attrs.field(factory=list)

    async def start(self):
        gateway, caller = await self._start_proxy(GATEWAY), await self._start_proxy(CALLER)
        outside = FakeClient(self.network.machine(CLIENT))
        self.entrances["a.test"] = outside, Address(GATEWAY.address, gateway.address().port)
        self.entrances["web"] = caller.client, caller.address("virtualOutbound")
        for scope in SERVERS:
            bindings = Bindings(names=(("virtualInbound", Binding(Address(scope.address, PORT))),))
            server = await self._start_proxy(scope, bindings=bindings)
            await server.upstream(f"127.0.0.1:{PORT}", behaviour=self._application(VERSIONS[scope.address]))
        for address, behaviour in (
            (Address(WITHOUT_SIDECAR, PORT), self._application("v3")),
            (Address(LOGIN, 80), log_in),
        ):
            await self.nursery.start(FakeUpstream("", behaviour).run, self.network.machine(address.host), address)

    async def _start_proxy(self, scope, **dependencies):
        return await RunningProxy.start(
            self.nursery,
            compile_snapshot(self.config.mesh, scope),
            network=self.network.machine(scope.address),
            tls=proxy_tls(IdentityHolder(IDENTITIES[scope.identity])),
            secret=lambda _name: f"ann:{HASH}",
            **dependencies,
        )

    def _application(self, version):
        async def serve(stream, request):
            role = request.headers.get(b"role")
            self.received.append(
                Ending(200, version, (request.authority + request.target).decode(), role and role.decode())
            )
            await answer(200)(stream, request)

        return serve

    async def send(self, request):
        call = request.call()
        client, address = self.entrances[call.host]
        headers = [(name.encode(), value.encode()) for name, value in call.headers]
        response = await client.request(address, call.method, call.target, host=call.host, headers=headers)
        return self.received.pop() if self.received else Ending(response.status)


async def log_in(stream, request):
    await answer(200 if request.headers.has(b"authorization") else 401)(stream, request)


def predicted_ending(outcome):
    if outcome.verdict is not Verdict.ALLOW:
        return Ending(outcome.status)
    call, decision = outcome.hops[-1].call, outcome.hops[-1].decision
    url = (decision.rewritten.host or call.authority) + (decision.rewritten.path or call.target)
    return Ending(200, VERSIONS.get(call.address, "v3"), url, dict(decision.headers).get("role"))


async def check_call(mesh, request, *, compares_shares):
    """Returns the explanation, and whether its shares were compared."""
    explanation = explain(mesh.config, request)
    shares = Counter()
    for outcome in explanation.outcomes:
        shares[predicted_ending(outcome)] += outcome.percent / 100
    assert sum(shares.values()) == pytest.approx(1)
    # Only the password decides whether a login succeeds, and the dry run must say that it cannot know this.
    has_login = any(step.is_uncertain for hop in explanation.all_hops for step in hop.decision.steps)
    compares_shares = compares_shares and len(shares) > 1 and not has_login
    endings = Counter([await mesh.send(request) for _ in range(SAMPLES if compares_shares else REPEATS)])
    assert endings.keys() <= {*shares, *[Ending(401)] * has_login}
    if compares_shares:
        for ending, share in shares.items():
            assert abs(endings[ending] - SAMPLES * share) <= 5 * math.sqrt(SAMPLES * share * (1 - share)), shares
    return explanation, compares_shares


async def check_mesh(nursery, seed):
    """Returns the results of the dry runs."""
    generator = Generator(seed)
    text = generator.mesh()
    config = MeshConfiguration.of(documents(BASE + text), complete=True)
    config.proxies = (GATEWAY, CALLER)
    mesh = RunningMesh(nursery, config)
    await mesh.start()
    results, needs_shares = set(), True
    for _ in range(CALLS):
        request = generator.request()
        try:
            explanation, has_shares = await check_call(mesh, request, compares_shares=needs_shares)
        except AssertionError as error:
            error.add_note(f"{request}\nin mesh {seed}:{text}")
            raise
        needs_shares = needs_shares and not has_shares
        results |= {outcome.result for outcome in explanation.outcomes}
    return results


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(10), pytest.param(range(10, 200), marks=pytest.mark.long), *more_ranges(100)], ids=range_id
)
async def test_calls_end_as_the_dry_run_predicts(autojump_clock, seeds):
    results = set()
    for seed in seeds:
        async with trio.open_nursery() as nursery:
            results |= await check_mesh(nursery, seed)
            nursery.cancel_scope.cancel()
    # A generator whose resources have no effect would pass, too.
    assert len(seeds) < 10 or results >= {"allow", "deny", "unknown", "no-healthy-upstream", "direct-response"}

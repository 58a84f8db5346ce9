"""A real proxy gets the request that a resource should stop. It is stopped, or there is a finding, but never both."""

from __future__ import annotations

from itertools import product

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.coverage import Coverage
from meshd.analysis.protections.findings import running_findings
from meshd.app.proxy.sources.compiler import MeshSecrets
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.extensions.registry import POLICY_KINDS
from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, gateway, mesh_config, resource, workload_entry
from tests.support.builders.scopes import USERS, to
from tests.support.mesh.proxies import GATEWAY, HOST, SIDECAR, start_proxy

KINDS = {
    "Password": f"{USERS}, SCOPE",
    "AccessList": "action: ALLOW, entries: [192.0.2.1], SCOPE",
    "Adapter": "file: missing.py, name: Guard, SCOPE",
    "RateLimit": "limits: [{requests: 1, per: hour, SCOPE}]",
    "Quota": "amount: 1, per: day, failureModeDeny: true",
    "HeaderPolicy": "rules: [{redirect: {authority: login.test}}]",
    "RequestAuthentication": "jwtRules: [{issuer: 'spiffe://cluster.local', audiences: [a], presence: REQUIRED}]",
    "PeerAuthentication": "mtls: {mode: STRICT}",
    "AuthorizationPolicy ALLOW": "rules: [{from: [{source: {ipBlocks: [10.99.0.1]}}], SCOPE}]",
    "AuthorizationPolicy DENY": "action: DENY, rules: [{SCOPE}]",
    "AuthorizationPolicy CUSTOM": "action: CUSTOM, provider: {name: login}, rules: [{SCOPE}]",
}
PROVIDER = mesh_config(
    "extensionProviders: [{name: login, envoyExtAuthzHttp: {service: down.default.svc.cluster.local, port: 80}}]"
)
PROXIES = {
    "sidecar": attrs.evolve(SIDECAR, name="web", labels=(*SIDECAR.labels, ("tier", "front"))),
    "gateway": attrs.evolve(GATEWAY, name="edge", labels=(*GATEWAY.labels, ("tier", "front"))),
}
SELECTORS = ("none", "usual", "custom", "misspelt")
NAMESPACES = ("default", "istio-system", "other")
SCOPES = ("", "paths: [/admin/*]", "hosts: [shop.test]", "hosts: [shpo.test]", "ports: ['80']", "ports: ['9080']")
PLACES = [("sidecar", "http"), ("sidecar", "tcp"), ("sidecar", "auto"), ("gateway", "http"), ("gateway", "tcp")]


def site(place, protocol):
    at_gateway, at_sidecar = (protocol, "http") if place == "gateway" else ("http", protocol)
    return documents(
        PROVIDER
        + app_service("down", "{name: http, port: 80}").replace("selector: {app: down}, ", "")
        + app_service("web", f"{{name: {at_sidecar}-web, port: 80, targetPort: 9080}}")
        + workload_entry("web", HOST, "app: web")
        + gateway(f"{{port: {{number: 80, name: a, protocol: {at_gateway.upper()}}}, hosts: [shop.test]}}")
        + resource(
            "VirtualService",
            "a",
            f"{{hosts: [shop.test], gateways: [gw], {at_gateway}: [{{route: [{{destination: {{host: web}}}}]}}]}}",
        )
    )


def protection(kind, place, selector, namespace, scope):
    usual = ": ".join(PROXIES[place].labels[0])
    labels = {"none": "", "usual": usual, "custom": "tier: front", "misspelt": usual[:-1]}[selector]
    fields = [f"selector: {{matchLabels: {{{labels}}}}}"] if labels else []
    fields.append(KINDS[kind].replace("SCOPE", to(scope) if scope else ""))
    return documents(resource(kind.split()[0], "guard", f"{{{', '.join(fields)}}}", namespace=namespace))


def variants(kind, place):
    for selector, namespace, scope in product(SELECTORS, NAMESPACES, SCOPES if "SCOPE" in KINDS[kind] else ("",)):
        # A policy for the whole mesh is also meant for the gateway or the sidecars that do not run here.
        if (selector, namespace) != ("none", "istio-system"):
            yield selector, namespace, scope


async def outcomes(nursery, kind, place, protocol, cases):
    """For each case: whether the request is stopped, and the findings."""
    attributes, common = PROXIES[place], site(place, protocol)
    secrets = MeshSecrets(attributes)
    proxy = await start_proxy(nursery, "", attributes, secrets)
    proxy.running.apply(compile_snapshot(Mesh.of(common), attributes))
    assert await proxy.status("/admin/", {"connection": "close"}, host="shop.test") == 200
    results = {}
    for case in cases:
        config = MeshConfiguration.of((*common, *protection(kind, place, *case)), complete=True)
        config.proxies, secrets.mesh = (attributes,), config.mesh
        proxy.running.apply(compile_snapshot(config.mesh, attributes))
        statuses = [await proxy.status("/admin/", {"connection": "close"}, host="shop.test") for _ in range(2)]
        results[case] = (
            statuses != [200, 200],
            [finding.message for finding in running_findings(Coverage(config)) if finding.level != "Info"],
        )
    return results


def contradictions(results):
    wrong = {}
    for case, (is_stopped, messages) in results.items():
        # An ALLOW rule for a port that the workload lacks stops all requests, and is a mistake too.
        gaps = [message for message in messages if not (is_stopped and " serves port " in message)]
        if is_stopped == bool(gaps):
            wrong[case] = messages
    return wrong


def test_each_kind_of_policy_has_a_case():
    assert {kind.name for kind in POLICY_KINDS} <= KINDS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("place", "protocol"), PLACES)
async def test_usual_mistakes(nursery, autojump_clock, kind, place, protocol):
    own = PROXIES[place].namespace
    cases = [case for case in variants(kind, place) if case[:2] == ("custom", own)]
    assert contradictions(await outcomes(nursery, kind, place, protocol, [*cases, ("usual", "other", "")])) == {}


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("place", "protocol"), PLACES)
async def test_all_combinations(nursery, autojump_clock, record_property, kind, place, protocol):
    results = await outcomes(nursery, kind, place, protocol, variants(kind, place))
    record_property("stopped", sum(is_stopped for is_stopped, _ in results.values()))
    record_property("reported", sum(bool(messages) for _, messages in results.values()))
    assert contradictions(results) == {}

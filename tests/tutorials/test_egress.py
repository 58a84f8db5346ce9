"""The pages about requests that leave the mesh."""

from __future__ import annotations

import re

import pytest

from tests.tutorials.cluster import inside
from tests.tutorials.outside import ADDRESS, MUTUAL_TLS_PORT

pytestmark = [pytest.mark.corpus, pytest.mark.timeout(900)]

SITE = "www.example.org"
VAULT = "vault.outside.svc.cluster.local"
EGRESS = "istio-egressgateway.istio-system.svc.cluster.local"
ENTRY = {"group": "networking.istio.io", "kind": "ServiceEntry", "name": "site"}
HOSTNAME = {"group": "networking.istio.io", "kind": "Hostname"}
REFUSED = r"curl: \(35\)"


@pytest.fixture(autouse=True)
def _client(cluster):
    cluster.deploy("curl")


def entry(cluster, host=SITE, name="site", target=None):
    spec = """
    hosts: [$host]
    ports: [{number: 80, name: http, protocol: HTTP, targetPort: $target}, {number: 443, name: https, protocol: HTTPS}]
    resolution: $resolution"""
    cluster.put("ServiceEntry", name, spec, host=host, target=target, resolution="NONE" if "*" in host else "DNS")


def originate(cluster, host, port, tls, **fields):
    policy = {"portLevelSettings": [{"port": {"number": port}, "tls": tls}]}
    cluster.put("DestinationRule", "originate", {"host": host, "trafficPolicy": policy, **fields})


def allow_secrets(cluster, account):
    cluster.create("create role secrets --resource=secret --verb=list")
    cluster.create(f"create rolebinding secrets --role=secrets --serviceaccount=default:{account}")


def through_gateway(cluster, gateway_api, mode, host, target):
    """Sends requests for a host through an egress gateway to ``target``. Returns its selector and namespace.

    ``mode`` is the gateway's TLS mode: "", PASSTHROUGH or ISTIO_MUTUAL.
    """
    port, protocol = {"": (80, "HTTP"), "ISTIO_MUTUAL": (80, "HTTPS"), "PASSTHROUGH": (443, "TLS")}[mode]
    tls = {"portLevelSettings": [{"port": {"number": port}, "tls": {"mode": mode, "sni": host}}]}
    policy = {"trafficPolicy": tls} if mode == "ISTIO_MUTUAL" else {}
    if gateway_api:
        mutual = {"mode": "Terminate", "options": {"gateway.istio.io/tls-terminate-mode": mode}}
        listener = {"name": "out", "hostname": host, "port": port, "protocol": protocol}
        listener |= {"tls": mutual if policy else {"mode": "Passthrough"}} if mode else {}
        metadata = {"annotations": {"networking.istio.io/service-type": "ClusterIP"}}
        cluster.put("api.Gateway", "out", {"gatewayClassName": "istio", "listeners": [listener]}, metadata=metadata)
        if policy:
            cluster.put("DestinationRule", "out", {"host": "out-istio.default.svc.cluster.local", **policy})
        kind = "TLSRoute" if protocol == "TLS" else "HTTPRoute"
        spec = "{parentRefs: [$entry], rules: [{backendRefs: [{name: out-istio, port: $port}]}]}"
        cluster.put(kind, "to-gateway", spec, entry=ENTRY, port=port)
        spec = "{parentRefs: [{name: out}], hostnames: [$host], rules: [{backendRefs: [$backend]}]}"
        cluster.put(kind, "from-gateway", spec, host=host, backend=HOSTNAME | {"name": target[0], "port": target[1]})
        cluster.programmed("out")
        assert cluster.get("service out-istio")["spec"]["type"] == "ClusterIP"
        return "gateway.networking.k8s.io/gateway-name=out", "default"
    server = {"port": {"number": port, "name": "out", "protocol": protocol}, "hosts": [host]}
    server |= {"tls": {"mode": mode}} if mode else {}
    cluster.put("Gateway", "out", {"selector": {"istio": "egressgateway"}, "servers": [server]})
    cluster.put("DestinationRule", "out", {"host": EGRESS, "subsets": [{"name": "site", **policy}]})
    kind, match = ("tls", {"sniHosts": [host]}) if protocol == "TLS" else ("http", {})
    hops = {
        "mesh": {"host": EGRESS, "subset": "site", "port": {"number": port}},
        "out": {"host": target[0], "port": {"number": target[1]}},
    }
    rules = [
        {"match": [{"gateways": [at], "port": port, **match}], "route": [{"destination": hops[at]}]} for at in hops
    ]
    cluster.put("VirtualService", "out", {"hosts": [host], "gateways": list(hops), kind: rules})
    return "istio=egressgateway", "istio-system"


def passes(cluster, gateway, url, result, upstream):
    """The request has this result, and appears in the gateway's log."""
    command = f"""since=$(date -u +%FT%TZ); {inside()} curl -sSi -m 10 {url}; sleep 1
        kubectl logs -l {gateway[0]} -n {gateway[1]} -c istio-proxy --since-time=$since"""
    cluster.expect(command, f"(?s){result}.*{re.escape(upstream)}")


def test_external_services(cluster, gateway_api):
    cluster.status(f"https://{SITE}", 200, "default")
    cluster.configure("outboundTrafficPolicy: {mode: REGISTRY_ONLY}")
    cluster.curl(f"https://{SITE}", REFUSED, "default")
    entry(cluster)
    for scheme, port in (("http", 80), ("https", 443)):
        cluster.status(f"{scheme}://{SITE}/headers", 200, "default")
        cluster.logs("app=curl", rf"outbound\|{port}\|\|{SITE}")
    cluster.curl("https://other.example.org", REFUSED, "default")
    cluster.status("other.example.org", 502, "default")
    if gateway_api:
        spec = "{parentRefs: [$entry], hostnames: [$host], rules: [{timeouts: {request: 1s}, backendRefs: [$backend]}]}"
        cluster.put("HTTPRoute", "site", spec, entry=ENTRY, host=SITE, backend=HOSTNAME | {"name": SITE, "port": 80})
    else:
        spec = "{hosts: [$host], http: [{timeout: 1s, route: [{destination: {host: $host}}]}]}"
        cluster.put("VirtualService", "site", spec, host=SITE)
        cluster.pod("direct", annotations={"traffic.sidecar.istio.io/includeOutboundIPRanges": "10.96.0.0/16"})
        cluster.ready("direct")
        assert "X-Request-Id" not in cluster.run("kubectl exec direct -c app -- curl -sSf other.example.org")
    cluster.status(f"{SITE}/delay/2", 504, "default")


def test_tls_origination(cluster, gateway_api):
    entry(cluster)
    cluster.curl(f"-iL {SITE}/news", "(?s)301 Moved.*200 OK", "default")
    entry(cluster, target=443)
    if gateway_api:
        spec = "{targetRefs: [$target], validation: {hostname: $host, wellKnownCACertificates: System}}"
        cluster.put("BackendTLSPolicy", "site", spec, target=ENTRY | {"sectionName": "http"}, host=SITE)
    else:
        originate(cluster, SITE, 80, {"mode": "SIMPLE"})
    cluster.status(f"{SITE}/news", 200, "default")
    cluster.status(f"https://{SITE}/news", 200, "default")
    if gateway_api:
        return
    cluster.outside_service("outside/vault", "tcp", 443, MUTUAL_TLS_PORT)
    cluster.secret("client-credential", "client", ca="ca")
    allow_secrets(cluster, "curl")
    entry(cluster, VAULT, target=443)
    tls = {"mode": "MUTUAL", "credentialName": "client-credential", "sni": VAULT}
    originate(cluster, VAULT, 80, tls, workloadSelector={"matchLabels": {"app": "curl"}})
    cluster.curl(VAULT, "welcome", "default")
    cluster.logs("app=curl", VAULT)
    cluster.expect("meshd proxy-config secret deploy/curl", "client-credential")


def test_egress_gateways(cluster, gateway_api):
    """A tip on the page reads the certificate from the JSON of ``proxy-config secret``."""
    entry(cluster)
    gateway = through_gateway(cluster, gateway_api, "", SITE, (SITE, 80))
    passes(cluster, gateway, f"-L {SITE}/news", "301 Moved.*200 OK", f"outbound|80||{SITE}")
    assert "301" not in cluster.output(f"curl -si -m 5 -H host:{SITE} {cluster.ingress()}/news")
    cluster.run("kubectl delete httproutes --all")
    through_gateway(cluster, gateway_api, "PASSTHROUGH", SITE, (SITE, 443))
    passes(cluster, gateway, f"https://{SITE}/news", "200 OK", f"outbound|443||{SITE}")
    assert re.search(
        "default +Cert Chain +ACTIVE", cluster.run(f"meshd pc secret {cluster.pod_name(*gateway)} -n {gateway[1]}")
    )
    command = f"kubectl -n {gateway[1]} exec {cluster.pod_name(*gateway)} -- pilot-agent request GET certs"
    cluster.expect(command, "/sa/out-istio" if gateway_api else "/sa/istio-egressgateway-service-account")


def test_tls_origination_at_a_gateway(cluster, gateway_api):
    entry(cluster)
    cluster.status(f"{SITE}/news", 301, "default")
    originate(cluster, SITE, 443, {"mode": "SIMPLE"})
    gateway = through_gateway(cluster, gateway_api, "ISTIO_MUTUAL", SITE, (SITE, 443))
    passes(cluster, gateway, f"{SITE}/news", "200 OK", f"outbound|443||{SITE}")

    cluster.outside_service("outside/vault", "tcp", 443, MUTUAL_TLS_PORT)
    if gateway_api:
        allow_secrets(cluster, "out-istio")
    cluster.secret(f"{gateway[1]}/client-credential", "client", ca="ca")
    tls = {"mode": "MUTUAL", "credentialName": "client-credential", "sni": VAULT}
    cluster.put("DestinationRule", f"{gateway[1]}/vault", {"host": VAULT, "trafficPolicy": {"tls": tls}})
    if gateway_api:
        through_gateway(cluster, gateway_api, "ISTIO_MUTUAL", SITE, (VAULT, 443))
    else:
        through_gateway(cluster, gateway_api, "ISTIO_MUTUAL", VAULT, (VAULT, 443))
    passes(cluster, gateway, SITE if gateway_api else VAULT, "welcome", f"outbound|443||{VAULT}")


def test_wildcard_hosts(cluster, gateway_api):
    wildcard, server = "*.wiki.example.org", "www.wiki.example.org"
    cluster.configure("outboundTrafficPolicy: {mode: REGISTRY_ONLY}")
    entry(cluster, wildcard)
    cluster.curl(f"https://{SITE}", REFUSED, "default")
    cluster.status("'https://{en,de}.wiki.example.org'", "200200", "default")
    entry(cluster, server, "server")
    gateway = through_gateway(cluster, gateway_api, "PASSTHROUGH", wildcard, (server, 443))
    passes(cluster, gateway, "'https://{en,de}.wiki.example.org'", "200 OK.*200 OK", f"outbound|443||{server}")
    command = f"kubectl -n {gateway[1]} exec {cluster.pod_name(*gateway)} -c istio-proxy -- pilot-agent request"
    cluster.expect(f"{command} GET clusters", rf"(?m)^outbound\|443\|\|{server}::{ADDRESS}:443::cx_total::[1-9]")


def test_kubernetes_services(cluster):
    cluster.deploy("legacy/curl")
    cluster.put(
        "Service", "alias", "{type: ExternalName, externalName: $host, ports: [{name: http, port: 80}]}", host=SITE
    )
    cluster.outside_service("site", "tls", 443, 443)
    for name in ("alias", "site"):
        cluster.put("DestinationRule", name, "{host: $host, trafficPolicy: {tls: {mode: DISABLE}}}", host=name)
    for source in ("legacy", "default"):
        cluster.curl("alias.default.svc.cluster.local/headers", '"Host": "alias.default', source)
        cluster.status(f"--connect-to {SITE}:443:site.default:443 https://{SITE}", 200, source)


def test_https_proxy(cluster):
    (cluster.directory / "proxy.conf").write_text(f"Listen {ADDRESS}\nPort 3128\nConnectPort 443\n")
    spec = "{hosts: [proxy.example.com], addresses: [$address], ports: [{number: 3128, name: tcp, protocol: TCP}]}"
    cluster.put("ServiceEntry", "proxy", spec, address=f"{ADDRESS}/32")
    with cluster.background("tinyproxy -d -c proxy.conf"):
        request = f"--proxy {ADDRESS}:3128 https://{SITE}"
        passes(cluster, ("app=curl", "default"), request, "200 OK", "outbound|3128||proxy.example.com")


def test_dns_proxy(cluster):
    """The page hides two Services with discoverySelectors, and reads their addresses from the list of listeners."""
    cluster.deploy("legacy/tcp-echo")
    cluster.configure("""
    defaultConfig: {proxyMetadata: {ISTIO_META_DNS_CAPTURE: "true", ISTIO_META_DNS_AUTO_ALLOCATE: "true"}}""")
    spec = "{hosts: [fixed.internal], addresses: [$address], ports: [{name: http, number: 80, protocol: HTTP}]}"
    cluster.put("ServiceEntry", "fixed", spec, address=ADDRESS)
    entry(cluster, "auto.internal")
    for version in ("v1", "v2"):
        spec = "{selector: {app: tcp-echo, version: $version}, ports: [{port: 9000}]}"
        cluster.put("Service", f"legacy/echo-{version}", spec, version=version)
        spec = """
        hosts: [$host]
        ports: [{name: echo, number: 9000, protocol: TCP}]
        resolution: DNS
        endpoints: [{address: $address}]"""
        address = f"echo-{version}.legacy.svc.cluster.local"
        cluster.put("ServiceEntry", version, spec, host=f"{version}.internal", address=address)
    cluster.pod("client")
    cluster.ready("client")
    client = "kubectl exec -i client -c app --"
    cluster.expect(f"{client} curl -sv -m 5 fixed.internal", f"Trying {ADDRESS}:80")
    cluster.expect(f"{client} curl -sv -m 5 auto.internal", r"Trying 240\.240\.")
    for version, answer in (("v1", "one"), ("v2", "two")):
        cluster.expect(
            f"{client} curl -sv -m 2 telnet://{version}.internal:9000 <<<hi", rf"(?s){answer} hi.*240\.240\."
        )
    cluster.expect("meshd pc listener client", "(?s)v1.internal:9000.*v2.internal:9000")

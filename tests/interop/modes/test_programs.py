"""Clients and servers that lack what proxies have: RFC 8441, close_notify, or a server name."""

import pytest

from meshd.net.address import Address
from tests.interop.modes.calls import Eventually, Outbound, Request, Tcp, WebSocket
from tests.interop.modes.cases import (
    SITE,
    SITE_CERTIFICATE,
    Case,
    both,
    each_case,
    outside,
    routes,
    site,
    to,
    traffic_policy,
)
from tests.interop.modes.servers import ABRUPT_RESPONSES, GATEWAY
from tests.support.builders.resources import dns_service, gateway, resource

TO_API = to("api.example.com")
CLIENT_PROTOCOL = "connectionPool: {http: {useClientProtocol: true}}"
CONNECTED = {"status": 101, "reply": "PING", "versions": ["HTTP/1.1"]}
WEBSOCKETS = [
    WebSocket(kind(url, {}, http2=http2), CONNECTED)
    for kind, url in ((Request, SITE), (Outbound, "http://shop"))
    for http2 in (False, True)
]
HALVES = (
    "route: [{destination: {host: api.example.com}, weight: 50}, {destination: {host: backup.example.com}, weight: 50}]"
)
TLS = f"tls: {{mode: SIMPLE, {SITE_CERTIFICATE}}}"
TO_SERVER = "mode: SIMPLE, subjectAltNames: [api.example.com]"
BLOCKED = "blocked.example.com"


def server(port, protocol, *hosts):
    return f"{{port: {{number: {port}, name: p{len(hosts[0])}, protocol: {protocol}}}, hosts: {list(hosts)}, {TLS}}}"


def tcp_site(listener):
    return gateway(listener, "public") + resource(
        "VirtualService", "api", f"{{hosts: ['*'], gateways: [public], tcp: [{{{TO_API}}}]}}"
    )


def with_client_protocol(name):
    return outside(name, 80, tls="") + traffic_policy(f"{name}.example.com", CLIENT_PROTOCOL)


CASES = [
    Case("WebSocket to a server", with_client_protocol("api") + site(TO_API),
         [*WEBSOCKETS, *both("/", {"api.version": "HTTP/2"}, http2=True)]),
    Case("WebSocket to several servers", with_client_protocol("api") + with_client_protocol("backup") + site(HALVES), WEBSOCKETS),
    Case("WebSocket with h2UpgradePolicy", outside("api", 80, tls="") + site(TO_API)
         + traffic_policy("api.example.com", "connectionPool: {http: {h2UpgradePolicy: UPGRADE}}"),
         [*WEBSOCKETS, *both("/", {"api.version": "HTTP/2"})]),
    Case("WebSocket over TLS", outside("api", tls="") + traffic_policy("api.example.com", f"tls: {{{TO_SERVER}}}, {CLIENT_PROTOCOL}")
         + site(TO_API), WEBSOCKETS),
    Case("WebSocket to an application", traffic_policy("shop", CLIENT_PROTOCOL) + site(),
         [*WEBSOCKETS, *both("/", {"shop.version": "HTTP/2"}, http2=True)]),
    Case("response without close_notify", outside("api", 9443, tls=TO_SERVER) + site(TO_API),
         [*both("/", {"body": "whole"}, method="DELETE"), Request(SITE + "/", {"body": "whole"}, http2=True)]),
    *(Case(f"half a response from {port}", outside("api", port, tls=TO_SERVER) + site(TO_API), both("/", {"status": 0})) for port in (9444, 9445)),
    Case("TCP server without close_notify", outside("api", 9443, "TCP")
         + tcp_site("{port: {number: 3306, name: tcp, protocol: TCP}, hosts: ['*']}"),
         [Tcp(Address(GATEWAY, 3306), {"reply": ABRUPT_RESPONSES[9443].decode()}, needs_clean_end=True)]),
    Case("TCP client without close_notify", outside("api", 7000, "TCP", "") + tcp_site(server(8883, "TLS", "*")),
         [Tcp(Address(GATEWAY, 8883), {"reply": "PINGBYE"}, server_name="mqtt.example.com", sends_close_notify=False)]),
    Case("redirect that keeps the method", routes() + resource("Gateway", "public",
         "{selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*'], tls: {httpsRedirect: true}}]}",
         annotations={"meshd.dev/https-redirect-code": "308"}),
         [Request("http://shop.example.com/hook", {"status": 308, "header.location": f"{SITE}/hook"}, method="POST")]),
    *(Case(f"IP address {name}", gateway(servers, "public") + routes(hosts=f"shop.example.com, {GATEWAY}", gateways="public"), [
        Request(f"https://{GATEWAY}/", {"body": "shop"}), Request(f"{SITE}/", {"body": "shop"}),
        Request("https://other.example.com/", {"status": 404}),
    ]) for name, servers in (
        ("beside a name", server(443, "HTTPS", "shop.example.com", GATEWAY)),
        ("with its own server", f"{server(443, 'HTTPS', 'shop.example.com')}, {server(443, 'HTTPS', GATEWAY)}"),
    )),
    Case("IP address for TCP", outside("api", 7000, "TCP", "") + tcp_site(server(8883, "TLS", GATEWAY)),
         [Tcp(Address(GATEWAY, 8883), {"reply": "PINGBYE"}, server_name=GATEWAY)]),
    Case("blocked name", dns_service("api", "api.example.com", "{number: 443, name: tls, protocol: TLS}"), [
        Outbound("https://api.example.com/", {"body": "api"}),
        *(Outbound(f"https://{BLOCKED}:{port}/", {"status": 0}) for port in (443, 80, 8443)),
        Eventually(lambda mesh: {"is resolved": BLOCKED in mesh.servers.queries}, {"is resolved": False}),
    ], "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"),
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.sample(4)
@each_case(CASES)
def test_all_modes_agree(compare, case):
    compare(case)

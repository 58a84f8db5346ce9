"""The ports of ``tcp-services``."""

import pytest

from meshd.config.model.mesh import Mesh
from meshd.envoy.listeners import _listener_filters
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.testing import echo
from tests.support.builders.compiled import compiled
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource, static_service
from tests.support.fakes.backends import upper_case
from tests.support.mesh.nginx import GATEWAY, SETTING, config_map, ingress, serve
from tests.support.mesh.proxies import CLIENT, HOST, start_proxy

HEADER = b"PROXY TCP4 192.0.2.7 192.0.2.8 1000 22\r\n"
REAL_IP = {"enable-real-ip": "true"}
SSH = {"22": "default/git:ssh"}
PORTS = config_map(SSH, "tcp-services")


def service(name, spec, **metadata):
    return "\n---\n" + resource("Service", name, {"ports": [{"name": "ssh", "port": 2222}], **spec}, **metadata)


PUBLIC = service("edge", {"type": "LoadBalancer", "selector": {"istio": "ingressgateway"}}, namespace="istio-system")
INTERNAL = service(
    "ingress-nginx-controller",
    {"type": "LoadBalancer"},
    namespace="ingress-nginx",
    annotations={"networking.gke.io/load-balancer-type": "Internal"},
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "sent", "received"),
    [
        ("", b"", b"hello"),
        (":PROXY", HEADER, b"hello"),
        (":PROXY:proxy", HEADER, HEADER),
        ("::PROXY", b"", b"PROXY TCP4 "),
    ],
)
async def test_bytes_and_the_proxy_header_pass_a_sidecar(mesh, options, sent, received):
    mesh.service("git", echo(), protocol="tcp")
    ports = config_map({"22": f"default/git:9080{options}"}, "tcp-services")
    gateway = await serve(mesh, ports, config_map(REAL_IP))
    connection = await mesh.outsider()._client.connect(Address(gateway.ip, 22))
    await connection.send(sent + b"hello")
    echoed = b""
    while not echoed.endswith(b"hello") and (data := await connection.receive()):
        echoed += data
    connection.close()
    assert echoed.startswith(received)
    assert echoed.endswith(b"hello")


@pytest.mark.parametrize(
    ("settings", "client"),
    [
        ({}, CLIENT),
        ({"use-proxy-protocol": "true", "proxy-real-ip-cidr": CLIENT}, CLIENT),
        (REAL_IP, "192.0.2.7"),
        (REAL_IP | {"proxy-real-ip-cidr": f"198.51.100.0/24,{CLIENT}"}, "192.0.2.7"),
        (REAL_IP | {"proxy-real-ip-cidr": "198.51.100.0/24"}, CLIENT),
        (REAL_IP | {"proxy-real-ip-cidr": "invalid"}, CLIENT),
    ],
)
async def test_only_a_trusted_sender_names_the_client(nursery, autojump_clock, settings, client):
    text = SETTING + config_map(settings) + config_map({"22": "default/mail:25:PROXY:PROXY"}, "tcp-services")
    text += static_service("mail.default.svc.cluster.local", HOST, number=25, protocol="TCP")
    proxy = await start_proxy(nursery, text, GATEWAY)
    mail = await proxy.running.raw_upstream(f"{HOST}:25", upper_case())
    await proxy.forwards(HEADER + b"hello", port=22)
    assert mail.received.split()[2].decode() == client


def test_envoy_refuses_a_list_of_senders():
    ports = config_map({"22": "default/git:ssh:PROXY:PROXY"}, "tcp-services")
    [listener] = compiled(SETTING + service("git", {}) + ports, GATEWAY).listeners
    with pytest.raises(ConfigError, match="without --envoy"):
        list(_listener_filters(listener, ()))


OTHER_RELEASE = config_map({}, "a-ingress-nginx-controller") + config_map({}, "b-ingress-nginx-controller")
OWN_RELEASE = "{configMap: ingress-nginx/a-ingress-nginx-controller}"
CASES = {
    "usual": ("{}", PORTS, True, ""),
    "settings for HTTP": ("{}", PORTS + config_map({"plugins": "a"}), True, "plugins"),
    "own release": (OWN_RELEASE, OTHER_RELEASE + config_map(SSH, "a-ingress-nginx-tcp"), True, ""),
    "named": ("{tcpServices: a/b}", config_map(SSH, "b", "a"), True, ""),
    "not in the Service": ("{}", PORTS + PUBLIC, True, "Service istio-system/edge lacks it"),
    "tenant": ("{}", config_map(SSH, "tcp-services", "default"), False, "without knowing"),
    "tenant and settings": (
        "{}",
        config_map({}) + config_map(SSH, "tcp-services", "default"),
        False,
        "without knowing",
    ),
    "other release": (OWN_RELEASE, OTHER_RELEASE + config_map(SSH, "b-ingress-nginx-tcp"), False, "without knowing"),
    "either release": (OWN_RELEASE, OTHER_RELEASE + PORTS, False, "without knowing"),
    "either class": ("{otherControllers: [{className: internal}]}", PORTS, False, "without knowing"),
    "internal": ("{}", PORTS + PUBLIC + INTERNAL, False, "internal load balancer"),
    "missing settings": ("{configMap: a/b}", PORTS, False, "missing ConfigMap"),
    "address": ("{}", PORTS + config_map({"bind-address": "10.0.0.1"}), False, "bind-address in"),
    "snippet": ("{}", PORTS + config_map({"stream-snippet": "deny all;"}), False, "stream-snippet in ConfigMap"),
    "annotation": ("{}", PORTS + ingress({"stream-snippet": "deny all;"}), False, "stream-snippet in Ingress"),
    "server of a snippet": (
        "{}",
        PORTS + config_map({"stream-snippet": "server { deny all; }"}),
        True,
        "stream-snippet",
    ),
    "udp": ("{}", config_map(SSH, "udp-services"), False, "UDP"),
    "form": ("{}", config_map({"22": "git", "70000": SSH["22"]}, "tcp-services"), False, "in this form"),
    "reserved": ("{}", config_map({"443": SSH["22"]}, "tcp-services"), False, "needs it itself"),
    "no backend": ("{}", config_map({"22": "default/git:1"}, "tcp-services"), False, "without its backend"),
}


@pytest.mark.fast_sample(5)
@pytest.mark.parametrize(("setting", "text", "is_served", "message"), CASES.values(), ids=CASES)
def test_a_port_is_served_or_named(setting, text, is_served, message):
    mesh = Mesh.of(documents(SETTING.replace("{}", setting) + service("git", {}) + text))
    assert any(each.resource.tcp for each in mesh.virtual_services) == is_served
    reported = " ".join(part.what for parts in mesh.nginx.controller_unsupported.values() for part in parts)
    assert message in reported if message else not reported


@pytest.mark.parametrize(("settings", "seconds"), [({}, 600), ({"proxy-stream-timeout": "1h 30m"}, 5400)])
def test_settings_of_the_controller(settings, seconds):
    text = SETTING + service("git", {}) + PORTS + config_map({"use-proxy-protocol": "true", **settings})
    [listener] = compiled(text, GATEWAY).listeners
    assert (listener.port, listener.proxy_protocol, listener.chains[0].tcp.idle_timeout) == (22, False, seconds)

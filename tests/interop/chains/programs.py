"""Chains of real programs on loopback: a proxy of another project, a gateway and two sidecars of one mesh."""

from __future__ import annotations

import json
import os
import ssl
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import attrs
import trio

from meshd.net.address import Address
from meshd.net.tls.connection import wrap_client, wrap_server
from tests.interop.chains.clients import CLIENTS, TIMEOUT, Entrance
from tests.interop.chains.layouts import PROXIES, SCRIPTED, Chain
from tests.interop.chains.peers import HOST, Client, Server
from tests.interop.chains.scripts import Script, Seen, report
from tests.interop.runs import in_trio, real_gateway
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import resource, static_service
from tests.support.fakes.backends import RawUpstream
from tests.support.fakes.connections import open_sockets
from tests.support.mesh.sidecars import LOOPBACK
from tests.support.servers.envoy import envoy_path, real_envoy
from tests.support.servers.web import haproxy, nginx
from tests.support.system.ports import free_port
from tests.support.system.programs import FREE_PORTS, NO_SERVERS, run_command, running_control, running_forked, until

LOG_TIMEOUT = 20.0
"""Seconds in which the servers notice the ends of all exchanges, and the proxies log them."""
JSON_LOG = resource("ConfigMap", "istio", {"mesh": "accessLogEncoding: JSON"}, namespace="istio-system")


@contextmanager
def _nginx(home: Path, hops: str, target: int) -> Iterator[int]:
    server = f"""
        ssl_certificate {home}/web.pem; ssl_certificate_key {home}/web.pem; client_max_body_size 0;
        location / {{
          proxy_pass http://{LOOPBACK}:{target}; proxy_http_version 1.1; proxy_buffering off; proxy_request_buffering off;
          proxy_set_header Host $host; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;
        }}"""
    with nginx(home, server, listen="ssl http2" * (hops[0] == "2")) as port:
        yield port


@contextmanager
def _haproxy(home: Path, hops: str, target: int) -> Iterator[int]:
    rules = f"""
        timeout client 2m
        default_backend mesh
        backend mesh
        timeout server 2m
        option abortonclose
        server gateway {LOOPBACK}:{target} {"proto h2" * (hops[1] == "2")}"""
    with haproxy(home, rules, bind=f"ssl crt {home}/web.pem alpn h2,http/1.1" * (hops[0] == "2")) as port:
        yield port


@contextmanager
def _envoy(home: Path, hops: str, target: int) -> Iterator[int]:
    """With its defaults, it answers ``Expect`` itself."""

    def typed(name: str, **fields: object) -> dict[str, object]:
        return {"@type": f"type.googleapis.com/envoy.extensions.{name}", **fields}

    def address(port: int) -> dict[str, object]:
        return {"address": {"socket_address": {"address": LOOPBACK, "port_value": port}}}

    route = {"match": {"prefix": "/"}, "route": {"cluster": "mesh", "timeout": "0s"}}
    manager = typed(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix="front",
        route_config={"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [route]}]},
        http_filters=[{"name": "router", "typed_config": typed("filters.http.router.v3.Router")}],
        upgrade_configs=[{"upgrade_type": "websocket"}],
        http2_protocol_options={"allow_connect": True},
    )
    chain: dict[str, object] = {"filters": [{"name": "http", "typed_config": manager}]}
    if hops[0] == "2":
        files = {part: {"filename": str(home / "web.pem")} for part in ("certificate_chain", "private_key")}
        context = {"tls_certificates": [files], "alpn_protocols": ["h2", "http/1.1"]}
        tls = typed("transport_sockets.tls.v3.DownstreamTlsContext", common_tls_context=context)
        chain["transport_socket"] = {"name": "tls", "typed_config": tls}
    endpoints = {"cluster_name": "mesh", "endpoints": [{"lb_endpoints": [{"endpoint": address(target)}]}]}
    cluster = {"name": "mesh", "load_assignment": endpoints}
    if hops[1] == "2":
        cluster["http2_protocol_options"] = {"allow_connect": True}
    listener = {"name": "front", **address(0), "filter_chains": [chain]}
    with real_envoy(home, {"listeners": [listener], "clusters": [cluster]}) as ports:
        yield ports["front"]


FRONTS = {"nginx": _nginx, "haproxy": _haproxy, "envoy": _envoy}


def _gateway_config(home: Path, chain: Chain, target: int) -> str:
    server = {"port": {"number": 8080, "name": "web", "protocol": "HTTP"}, "hosts": ["*"]}
    if chain.hops[0] == "2" and not chain.front:
        server["port"]["protocol"] = "HTTPS"
        server["tls"] = {"mode": "SIMPLE", **dict.fromkeys(("serverCertificate", "privateKey"), f"{home}/web.pem")}
    routes = {"hosts": ["*"], "gateways": ["door"], "http": [{"route": [{"destination": {"host": "next.test"}}]}]}
    return (
        JSON_LOG
        + resource("Gateway", "door", {"selector": {"istio": "ingressgateway"}, "servers": [server]})
        + resource("VirtualService", "all", routes)
        + static_service("next.test", protocol="HTTP2" if chain.mesh_hops[1] == "2" else "HTTP", target=target)
    )


@contextmanager
def _mesh(home: Path, chain: Chain, target: int) -> Iterator[int]:
    def flags(name: str) -> tuple[str, ...]:
        envoy = ("--envoy", envoy_path(), "--workers", "1") if name in chain.envoys else ()
        return ("--access-log", str(home / f"{name}.log"), *envoy)

    between, last = chain.hops[-2:]
    assert between >= last, "sidecars use HTTP/2 for a server that needs it"
    pool = {"connectionPool": {"http": {"h2UpgradePolicy": "UPGRADE" if between == "2" else "DO_NOT_UPGRADE"}}}
    config = JSON_LOG + resource("DestinationRule", "server", {"host": "server", "trafficPolicy": pool})
    bound = free_port()
    roles = {
        "server": ("--upstream", f":{target}", "--protocol", "http2" if last == "2" else "http"),
        # The gateway is the client of this port.
        "client": ("--bind", f"server:{target}={LOOPBACK}:{bound}", "--outbound-user", str(os.geteuid())),
    }
    with running_control(home, config=config) as control, ExitStack() as stack:
        for name, role in roles.items():
            sidecar = running_forked(home, "sidecar", "--service", name, *role, *FREE_PORTS, *NO_SERVERS, *flags(name))
            roles[name] = stack.enter_context(sidecar)
        # The first configuration of a sidecar may lack the protocol of its own port.
        for sidecar in roles.values():
            sidecar.wait_for("INFO ready")
        until(lambda: control.run_meshd("wait")[0] == 0)
        gateway = real_gateway(home, _gateway_config(home, chain, bound), {"web": 8080}, *flags("gateway"), forked=True)
        yield stack.enter_context(gateway)["web"]
        assert not [each.text for each in roles.values() if "Traceback" in each.text]


def _start(stack: ExitStack, home: Path, chain: Chain, port: int) -> Entrance:
    if chain.mesh_hops:
        port = stack.enter_context(_mesh(home, chain, port))
    if chain.front:
        port = stack.enter_context(FRONTS[chain.front](home, chain.hops, port))
    entrance = Entrance(port, chain.hops[0] == "2", home / "ca.pem")
    probe = ["curl", "-sf", "--noproxy", "*", "--cacert", entrance.ca, "-m", "10", entrance.origin]
    until(lambda: not run_command(probe).returncode, f"the chain does not work: see {home}")
    return entrance


def _read_logs(home: Path, chain: Chain) -> list[list[dict]]:
    files = [home / f"{name}.log" for name in PROXIES if chain.mesh_hops]
    return [[json.loads(line) for line in file.read_text().split("\n")[:-1]] for file in files]


async def _call(nursery, network, chain: Chain, entrance: Entrance, scripts: Sequence[Script]) -> dict[int, Seen]:
    if chain.client != SCRIPTED:
        seen = await trio.to_thread.run_sync(CLIENTS[chain.client], scripts, entrance)
        return {script.number: each for script, each in zip(scripts, seen, strict=True)}
    context = ssl.create_default_context(cafile=entrance.ca)
    context.set_alpn_protocols(["h2"])

    async def connect():
        connection = await network.connect(Address(LOOPBACK, entrance.port))
        return await wrap_client(connection, context, server_hostname=HOST) if entrance.http2 else connection

    client = Client(nursery, connect, entrance.http2)
    nursery.start_soon(client.close_at_end)
    return await client.call_all(scripts, TIMEOUT)


def _write_certificates(home: Path) -> ssl.SSLContext:
    ca = make_ca()
    web = ca.issue(dns=[HOST])
    (home / "ca.pem").write_text(ca.root_pem)
    (home / "web.pem").write_text(web.chain_pem + web.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(home / "web.pem")
    context.set_alpn_protocols(["h2", "http/1.1"])
    return context


@in_trio(virtual_time=False)
async def run_with_programs(nursery, home: Path, chain: Chain, groups: Sequence[Sequence[Script]]) -> list[str]:
    """The problems of the scripts. Those of a group run at the same time."""
    scripts = [script for group in groups for script in group]
    network, context = await open_sockets(nursery), _write_certificates(home)
    server = Server({script.number: script for script in scripts}, chain.hops[-1] == "2")

    async def serve(connection, _upstream) -> None:
        if chain.hops == "2":
            connection = await wrap_server(connection, context)
            await attrs.evolve(server, http2=connection.tls.alpn == "h2").serve(connection)
        else:
            await server.serve(connection)

    address = await nursery.start(RawUpstream(serve).run, network, Address(LOOPBACK, 0))
    with ExitStack() as stack:
        entrance, seen = await trio.to_thread.run_sync(partial(_start, stack, home, chain, address.port)), {}
        for group in filter(None, groups):
            seen |= await _call(nursery, network, chain, entrance, group)
        with trio.move_on_after(LOG_TIMEOUT):
            while found := report(scripts, seen, server.seen, _read_logs(home, chain)):  # noqa: ASYNC110 - files set no event
                await trio.sleep(0.2)
        # The first request that worked shows the protocols, because browsers choose another one for WebSockets.
        for log, hop in zip(_read_logs(home, chain), chain.mesh_hops[:-1], strict=True):
            assert next(each["protocol"] for each in log if each["response_code"] == 200).startswith(f"HTTP/{hop}")
    return found

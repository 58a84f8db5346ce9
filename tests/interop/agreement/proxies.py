"""The two proxies: a real Envoy before real sockets, and meshd on virtual time before wires in memory."""

from __future__ import annotations

import inspect
import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import attrs
import trio
import trio.testing

from meshd.config.model.proxy import ProxyAttributes
from meshd.envoy.http import restore_application_headers, save_application_headers
from meshd.envoy.routes.tables import route_configuration
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import AccessLog, Snapshot
from tests.interop.agreement import istiod
from tests.interop.agreement.calls import LOG, Called, Outcome, ScenarioNetwork, backend, domain, outcome, run_scenario
from tests.interop.agreement.scenario import AUTHORIZER, Host, Scenario
from tests.interop.runs import dead_address, in_trio, read_log
from tests.interop.translated import clusters_of
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.envoy import http_listener
from tests.support.builders.resources import manifest
from tests.support.fakes.connections import open_sockets
from tests.support.mesh.engine import RunningProxy
from tests.support.servers.envoy import real_envoy

LOOPBACK = "127.0.0.1"
AT_ONCE = 12
"""Scenarios that a real Envoy plays at the same time."""

Places = Mapping[str, Address]
Written = tuple[list[dict[str, Any]], list[dict[str, Any]]]
"""A scenario's clusters, and the routes to the one that is called."""


def services(scenario: Scenario) -> dict[str, Mapping[str, Host]]:
    """All of a scenario, by name; "" is the one that is called."""
    return {"": scenario.hosts, **scenario.others}


def _everybody(scenario: Scenario) -> dict[str, Host]:
    return {name: host for hosts in services(scenario).values() for name, host in hosts.items()}


# Envoy.


@attrs.frozen
class EnvoyResult:
    """A scenario as Envoy did it, and where its hosts were: hashes go by that."""

    outcome: Outcome
    places: Places


@in_trio(virtual_time=False)
async def by_envoy(
    nursery, scenarios: Sequence[Scenario], folder: Path, *, translated: bool = False
) -> dict[str, EnvoyResult]:
    """What becomes of all scenarios, by name.

    Args:
        scenarios: What is played.
        folder: For Envoy's files.
        translated: Clusters and routes are a snapshot's as ``meshd.envoy`` says them, instead of as Istio does.
    """
    asked: dict[str, list[list[Called]]] = {}
    limit = trio.CapacityLimiter(AT_ONCE)
    with ExitStack() as stack:
        network = await open_sockets(nursery)
        backends = {
            each.name: {name: backend(name, host) for name, host in _everybody(each).items()} for each in scenarios
        }
        places: dict[str, dict[str, Address]] = {}
        for each in scenarios:
            places[each.name] = found = {}
            for name, host in _everybody(each).items():
                if host.refuses or host.silent:
                    found[name] = stack.enter_context(dead_address(silent=host.silent))
                else:
                    run = backends[each.name][name].run
                    found[name] = await nursery.start(run, network, Address(LOOPBACK, 0))
        log = folder / "access.log"
        resources = _configuration(scenarios, places, log, translated=translated)
        ports = stack.enter_context(real_envoy(folder, resources, "--file-flush-interval-msec", "20"))

        async def one(scenario: Scenario) -> None:
            async with limit:
                proxy = Address(LOOPBACK, ports[_listener(scenario)])
                asked[scenario.name] = await run_scenario(
                    scenario, ScenarioNetwork(network, proxy, places[scenario.name]), nursery
                )

        async with trio.open_nursery() as playing:
            for each in scenarios:
                playing.start_soon(one, each)
        names = {call.name for found in asked.values() for calls in found for call in calls}
        logged = _by_call(await read_log(log, lambda entries: names <= _by_call(entries).keys()))
        assert names <= logged.keys(), f"envoy has not logged {sorted(names - logged.keys())}"
    return {
        each.name: EnvoyResult(outcome(each, asked[each.name], backends[each.name], logged), places[each.name])
        for each in scenarios
    }


def envoy_input(scenario: Scenario, folder: Path, *, translated: bool) -> object:
    """All that the result of ``by_envoy`` depends on, with fixed ports and paths."""
    places = {name: Address(LOOPBACK, port) for port, name in enumerate(_everybody(scenario), 10_000)}
    resources = _configuration([scenario], {scenario.name: places}, folder / "access.log", translated=translated)
    return scenario, json.dumps(resources).replace(str(folder), ""), inspect.getmodule(run_scenario)


def _configuration(
    scenarios: Sequence[Scenario], places: Mapping[str, Places], log: Path, *, translated: bool
) -> dict[str, Any]:
    writer = _translated if translated else _of_istio
    made = {each.name: writer(each, places[each.name], log.parent) for each in scenarios}
    resources = _resources(scenarios, {name: routes for name, (_, routes) in made.items()}, log)
    if translated:
        resources["listeners"] = [_hearing(each) for each in resources["listeners"]]
    resources["clusters"] = [cluster for clusters, _ in made.values() for cluster in clusters]
    return resources


def _by_call(lines: Iterable[Mapping[str, Any]]) -> dict[str, Mapping[str, Any]]:
    return {str(line["call"]): line for line in lines}


def _of_istio(scenario: Scenario, places: Places, _folder: Path) -> Written:
    """A scenario's clusters and routes as Istio says them."""
    names = {service: domain(scenario, service) for service in services(scenario)}
    clusters = [
        istiod.cluster(
            names[service],
            scenario if not service else attrs.evolve(scenario, policy={}, protocol=_protocol(scenario, service)),
            found,
            places,
        )
        for service, found in services(scenario).items()
    ]
    return clusters, [istiod.route(scenario, names)]


def _translated(scenario: Scenario, places: Places, folder: Path) -> Written:
    """The same as meshd does."""
    names = {f"outbound|80||{name}": name for name in (domain(scenario, service) for service in services(scenario))}
    snapshot = _compiled(scenario, places)
    renamed = attrs.evolve(
        snapshot,
        listeners=(),
        clusters=tuple(attrs.evolve(each, name=names[each.name]) for each in snapshot.clusters if each.name in names),
        endpoints=tuple(
            attrs.evolve(each, cluster=names[each.cluster]) for each in snapshot.endpoints if each.cluster in names
        ),
    )
    hashing = {each.name: each.hashing for each in snapshot.clusters if each.hashing is not None}
    (table,) = (each for each in snapshot.route_tables if each.name == "80")
    called = tuple(host for host in table.virtual_hosts if domain(scenario) in host.domains)
    # The scenarios state their own differences.
    routes = route_configuration(attrs.evolve(table, virtual_hosts=called), [].append, hashing=hashing)
    written = json.dumps(routes["virtual_hosts"][0]["routes"]).replace("outbound|80||", "")
    return clusters_of(renamed, folder), json.loads(written)


def _resources(scenarios: Sequence[Scenario], routes: Mapping[str, list[dict[str, Any]]], log: Path) -> dict[str, Any]:
    hosts = [
        {
            "name": domain(each),
            "domains": [domain(each)],
            "routes": routes[each.name],
            "include_request_attempt_count": True,
        }
        for each in scenarios
    ]
    access_log = {
        "name": "envoy.access_loggers.file",
        "typed_config": {
            "@type": "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog",
            "path": str(log),
            "log_format": {"json_format": LOG},
        },
    }
    listeners = {
        _listener(each): http_listener(
            _listener(each),
            [],
            **istiod.manager(
                hosts,
                access_log,
                hears=each.heard,
                asks=istiod.authorizer(each.authorizer, domain(each, AUTHORIZER)) if each.authorizer else None,
            ),
        )
        for each in scenarios
    }
    return {"listeners": list(listeners.values())}


def _hearing(listener: dict[str, Any]) -> dict[str, Any]:
    """A listener that lets its callers speak as a sidecar of meshd does."""
    settings = listener["filter_chains"][0]["filters"][0]["typed_config"]
    settings |= {
        "use_remote_address": False,
        "internal_address_config": {},
        "early_header_mutation_extensions": [save_application_headers(Direction.OUTBOUND)],
        "http_filters": [restore_application_headers(Direction.OUTBOUND), *settings["http_filters"]],
    }
    return listener


def _listener(scenario: Scenario) -> str:
    """Who is asked belongs to a listener, so a scenario with an authorizer has one of its own."""
    if scenario.authorizer:
        return domain(scenario)
    return "hearing" if scenario.heard else "out"


def _protocol(scenario: Scenario, service: str) -> str:
    return "GRPC" if service == AUTHORIZER and "envoyExtAuthzGrpc" in scenario.authorizer else scenario.protocol


# meshd.


@in_trio(virtual_time=True)
async def by_meshd(nursery, scenario: Scenario, places: Places) -> Outcome:
    """What becomes of a scenario whose hosts are at these places."""
    backends = {name: backend(name, host) for name, host in _everybody(scenario).items()}
    network = MemoryNetwork()
    listener = "0.0.0.0_80" if scenario.authorizer else "virtualOutbound"
    snapshot = _compiled(scenario, places)
    logging = attrs.evolve(snapshot.telemetry, access_log=AccessLog(encoding="JSON", format=json.dumps(LOG)))
    for name, host in _everybody(scenario).items():
        if host.silent:
            network.silent.add(places[name].host)
        elif not host.refuses:
            await nursery.start(backends[name].run, network, places[name])
    proxy = await RunningProxy.start(nursery, attrs.evolve(snapshot, telemetry=logging), network=network)
    asked = await run_scenario(scenario, ScenarioNetwork(network, proxy.address(listener), places), nursery)
    logged = _by_call(await proxy.logs())
    return outcome(scenario, asked, backends, logged)


def _compiled(scenario: Scenario, places: Places) -> Snapshot:
    """What its caller's proxy must do."""
    labels = (("topology.istio.io/locality", scenario.here),) if scenario.here else ()
    scope = GATEWAY if scenario.authorizer else ProxyAttributes(labels=labels)
    return compiled(_documents(scenario, places), scope)


def _documents(scenario: Scenario, places: Places) -> str:
    """A scenario as a user of Istio writes it (JSON is YAML)."""
    made = []
    for service, hosts in services(scenario).items():
        name = domain(scenario, service)
        endpoints = [
            {
                "address": places[each].host,
                "ports": {"web": places[each].port},
                **({"weight": host.weight} if host.weight else {}),
                **({"locality": host.locality} if host.locality else {}),
            }
            for each, host in hosts.items()
        ]
        port = {"number": 80, "name": "web", "protocol": _protocol(scenario, service)}
        spec = {"hosts": [name], "location": "MESH_EXTERNAL", "resolution": "STATIC", "ports": [port]}
        made.append(manifest("ServiceEntry", name, spec | {"endpoints": endpoints}))
        if scenario.session and not service:
            *_, header = scenario.session.rpartition("header ")
            label = "istio.io/persistent-session" + ("-header" if header != scenario.session else "")
            made[-1]["metadata"]["labels"] = {label: header}
    called = domain(scenario)
    if scenario.policy:
        made.append(manifest("DestinationRule", called, {"host": called, "trafficPolicy": scenario.policy}))
    http = _named(scenario, {"route": [{"destination": {"host": ""}}], **scenario.http})
    bound = {"gateways": ["default/edge"]} if scenario.authorizer else {}
    made.append(manifest("VirtualService", called, {"hosts": [called], "http": [http], **bound}))
    if scenario.authorizer:
        made += _asking(scenario)
    return "\n---\n".join(json.dumps(each) for each in made)


def _asking(scenario: Scenario) -> list[dict[str, Any]]:
    """A gateway that asks about everything."""
    ((kind, given),) = scenario.authorizer.items()
    provider = {"name": "p", kind: {"service": domain(scenario, AUTHORIZER), "port": 80, **given}}
    mesh = json.dumps({"extensionProviders": [provider]})
    settings = manifest("ConfigMap", "istio", {"mesh": mesh}, namespace="istio-system")
    server = {"port": {"number": 80, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
    policy = manifest("AuthorizationPolicy", "ask", {"action": "CUSTOM", "provider": {"name": "p"}, "rules": [{}]})
    policy["metadata"]["namespace"] = "istio-system"
    gateway = manifest("Gateway", "edge", {"selector": {"istio": "ingressgateway"}, "servers": [server]})
    return [settings, policy, gateway]


def _named(scenario: Scenario, value: Any) -> Any:
    """A route with the real hosts of its destinations."""
    if isinstance(value, Mapping):
        return {
            key: {"host": domain(scenario, each["host"])} if key == "destination" else _named(scenario, each)
            for key, each in value.items()
        }
    return [_named(scenario, each) for each in value] if isinstance(value, list) else value

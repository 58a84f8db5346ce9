"""HTTP/1.1 through a gateway, with and without TLS: mixed traffic, and equal GET requests for 1 KiB."""

from __future__ import annotations

from benchmarks.figures import Figure, Goal, ratio, table
from benchmarks.lab import Lab
from benchmarks.load import Door, traffic
from benchmarks.targets import gateways

OVER_ENVOY = Goal(0.9, 1.2)
OVER_AIOHTTP = Goal(2.5, 3.5)
TLS_OVER_ENVOY = Goal(0.85, 1.0)


def plain(lab: Lab, connections: int) -> list[Figure]:
    """Requests per CPU second, over those of Envoy, HAProxy and aiohttp."""
    running = gateways(lab, "http", "meshd", "envoy", "haproxy", "nginx", "aiohttp")
    doors = {name: Door(f"http://127.0.0.1:{each.ports['http']}/", each.pids) for name, each in running.items()}
    return _both(lab, doors, f"HTTP/1.1, {connections} connections", connections, OVER_ENVOY)


def tls(lab: Lab) -> list[Figure]:
    """The same behind TLS 1.3 with a P-256 certificate."""
    running = gateways(lab, "https", "meshd", "envoy", "haproxy", "nginx")
    backend = running.pop("direct").ports["https"]  # which speaks no TLS
    doors = {
        name: Door(f"https://localhost:{each.ports['https']}/", each.pids, counter=backend)
        for name, each in running.items()
    }
    return _both(lab, doors, "HTTP/1.1 by TLS, 16 connections", 16, TLS_OVER_ENVOY)


def _both(lab: Lab, doors: dict[str, Door], what: str, connections: int, goal: Goal) -> list[Figure]:
    figures = []
    for heads, load in traffic(lab, "shop.example", connections=connections, seconds=lab.terms.seconds).items():
        samples = lab.interleaved(doors, load)
        lab.say(table(f"{what}, {heads}", samples))
        for peer, bounds in (("envoy", goal), ("haproxy", Goal()), ("aiohttp", OVER_AIOHTTP)):
            beside = "" if peer == "envoy" else f", beside {peer}"
            share = ratio(samples, "meshd", peer)
            if share is not None:
                figures.append(Figure(f"{what}, {heads}{beside}", share, f"of {peer}'s", bounds))
    return figures

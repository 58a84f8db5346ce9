"""HTTP/1.1 through a gateway: 1 KiB GETs, plaintext and by TLS.

Each figure is measured twice: with the same headers in all requests, and with changing headers (path, request ID and
a response header). meshd is faster if headers repeat, so the second figure applies to browsers and services.
"""

from __future__ import annotations

from functools import partial

from benchmarks.figures import Figure, Goal, ratio, table
from benchmarks.lab import Lab
from benchmarks.load import Door, wrk
from benchmarks.targets import gateways

OVER_ENVOY = Goal(0.9, 1.1)
OVER_AIOHTTP = Goal(2.5, 3.5)
TLS_OVER_ENVOY = Goal(0.85, 1.0)


def plain(lab: Lab, connections: int) -> list[Figure]:
    """Requests per CPU second, over Envoy's and over aiohttp's."""
    running = gateways(lab, "http", "meshd", "envoy", "nginx", "aiohttp")
    doors = {name: Door(f"http://127.0.0.1:{each.ports['http']}/", each.pids) for name, each in running.items()}
    return _both(lab, doors, f"HTTP/1.1, {connections} connections", connections, OVER_ENVOY)


def tls(lab: Lab) -> list[Figure]:
    """The same behind TLS 1.3 with a P-256 certificate."""
    running = gateways(lab, "https", "meshd", "envoy", "nginx")
    backend = running.pop("direct").ports["https"]  # which speaks no TLS
    doors = {
        name: Door(f"https://localhost:{each.ports['https']}/", each.pids, counter=backend)
        for name, each in running.items()
    }
    return _both(lab, doors, "HTTP/1.1 by TLS, 16 connections", 16, TLS_OVER_ENVOY)


def _both(lab: Lab, doors: dict[str, Door], what: str, connections: int, goal: Goal) -> list[Figure]:
    figures = []
    for heads, script in (("same headers", ""), ("changing headers", "varied.lua")):
        load = partial(wrk, connections=connections, seconds=lab.terms.seconds, script=script)
        samples = lab.interleaved(doors, load)
        lab.say(table(f"{what}, {heads}", samples))
        for peer, bounds, beside in (("envoy", goal, ""), ("aiohttp", OVER_AIOHTTP, ", beside aiohttp")):
            share = ratio(samples, "meshd", peer)
            if share is not None:
                figures.append(Figure(f"{what}, {heads}{beside}", share, f"of {peer}'s", bounds))
    return figures

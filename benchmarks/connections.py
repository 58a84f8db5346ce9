"""200 clients that open a connection, send one request and disconnect, again and again."""

from __future__ import annotations

from functools import partial

from benchmarks.figures import Figure, Goal, ratio, table
from benchmarks.lab import Lab
from benchmarks.load import Door, wrk
from benchmarks.targets import gateways

CLIENTS = 200
STRETCH = 4
"""Runs are longer than elsewhere, because no connection is open at their beginning."""
OVER_ENVOY = Goal(0.5, 0.8)


def cost(lab: Lab) -> list[Figure]:
    """Connections per CPU second, over Envoy's; without and with TLS."""
    running = gateways(lab, "https", "meshd", "envoy")
    del running["direct"]
    figures = []
    for scheme in ("HTTP", "HTTPS"):
        name = scheme.lower()
        # wrk verifies no certificates, but it needs a name for TLS.
        doors = {
            peer: Door(f"{name}://localhost:{each.ports[name]}/", each.pids, headers=("Connection: close",))
            for peer, each in running.items()
        }
        samples = lab.interleaved(doors, partial(wrk, connections=CLIENTS, seconds=STRETCH * lab.terms.seconds))
        what = f"{CLIENTS} clients that connect for each request, {scheme}"
        lab.say(table(what, samples))
        share = ratio(samples, "meshd", "envoy")
        if share is not None:
            figures.append(Figure(what, share, "of envoy's", OVER_ENVOY))
    return figures

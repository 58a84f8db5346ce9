"""What goes wrong with one server of a fleet, for about a second; then it is well again."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from meshd.testing.machines import unplugged, wires_of
from tests.robustness.chaos.fleet import Fleet, Server, issue
from tests.support.builders.pki import RATINGS, REVIEWS
from tests.support.fakes.backends import Behaviour, answer, hang, reset

Fault = Callable[[Fleet, Server], Awaitable[None]]

DOWN = 1.0
"""Seconds."""


async def application_killed(_fleet: Fleet, server: Server) -> None:
    server.kill_app()
    await trio.sleep(DOWN)
    await server.start_app()


async def sidecar_killed(_fleet: Fleet, server: Server) -> None:
    server.kill_sidecar()
    await trio.sleep(DOWN)
    await server.start_sidecar()


async def machine_killed(_fleet: Fleet, server: Server) -> None:
    server.kill_sidecar()
    server.kill_app()
    await trio.sleep(DOWN)
    await server.start()


async def flapping(_fleet: Fleet, server: Server) -> None:
    """Up and down, faster than anybody could notice."""
    for _ in range(4):
        server.kill_app()
        await trio.sleep(DOWN / 8)
        await server.start_app()
        await trio.sleep(DOWN / 8)


async def connections_cut(fleet: Fleet, server: Server) -> None:
    """All of the machine's, its own between sidecar and application too."""
    for wire in wires_of(fleet.network, server.ip):
        wire.cut()
    await trio.sleep(DOWN)


async def drained(_fleet: Fleet, server: Server) -> None:
    """As by SIGTERM; a new sidecar follows."""
    await server.rig.engine.drain(DOWN)
    await sidecar_killed(_fleet, server)


async def silent(fleet: Fleet, server: Server) -> None:
    """Off the network: nothing arrives, nothing is refused."""
    with unplugged(fleet.network, (server.ip,)):
        await trio.sleep(DOWN)


def behaving(behaviour: Behaviour) -> Fault:
    """The application does this with every request."""

    async def fault(_fleet: Fleet, server: Server) -> None:
        server.app.default = behaviour
        await trio.sleep(DOWN)
        server.app.default = server.well

    return fault


async def reconfigured(fleet: Fleet, server: Server) -> None:
    """The caller hears of the server's leaving and of its coming back, again and again, while it serves on."""
    everybody = fleet.servers
    for _ in range(5):
        fleet.servers = [each for each in everybody if each is not server]
        fleet.tell()
        await trio.sleep(DOWN / 10)
        fleet.servers = everybody
        fleet.tell()
        await trio.sleep(DOWN / 10)


async def rotated(fleet: Fleet, server: Server) -> None:
    """Both sides have new certificates, and every connection is made anew."""
    fleet.certificate.current = issue(REVIEWS)
    server.certificate.current = issue(RATINGS)
    await connections_cut(fleet, server)


NO_CALLER_NOTICES: dict[str, Fault] = {
    "application killed": application_killed,
    "sidecar killed": sidecar_killed,
    "machine killed": machine_killed,
    "flapping": flapping,
    "connections cut": connections_cut,
    "drained": drained,
    "reconfigured": reconfigured,
    "certificates rotated": rotated,
}
"""With the retries that every route has."""

WITH_A_RULE: dict[str, Fault] = {
    "silent": silent,
    "hangs": behaving(hang()),
    "resets": behaving(reset()),
    "fails": behaving(answer(503)),
    "slow": behaving(answer(delay=60.0)),
}
"""With retries on 5xx and a time for each try."""

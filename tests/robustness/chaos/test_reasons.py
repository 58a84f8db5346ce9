"""What callers are told when nobody is left who could answer: what happened, and where."""

from __future__ import annotations

import pytest

from tests.robustness.chaos.fleet import Fleet, Server
from tests.support.fakes.backends import hang, reset

THERE = "10.0.1.1:15006"


def application_gone(server: Server) -> None:
    server.kill_app()


def sidecar_gone(server: Server) -> None:
    server.kill_sidecar()


def resets(server: Server) -> None:
    server.app.default = reset()


def silent(server: Server) -> None:
    server.app.default = hang()


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("protocol", "harm", "reason"),
    [
        (
            "HTTP/1.1",
            application_gone,
            (
                "URX,UF; remote connection failure: the application is not listening at 127.0.0.1:9080:"
                " connection refused: start the application, or correct --upstream"
            ),
        ),
        (
            "HTTP/1.1",
            sidecar_gone,
            (
                f"URX,UF; remote connection failure: connection refused; at {THERE}: start the service at this address, or"
                " correct the address"
            ),
        ),
        (
            "HTTP/1.1",
            resets,
            (
                "UC; connection termination: connection reset by peer; at the application, 127.0.0.1:9080:"
                " check the server's log"
            ),
        ),
        (
            "HTTP/2",
            resets,
            (
                "UR; remote reset: the server reset the request with code 2, INTERNAL_ERROR;"
                " at the application, 127.0.0.1:9080: check the server's log"
            ),
        ),
        (
            "gRPC",
            silent,
            (
                f"UT; the server did not respond in time (route timeout); at {THERE}: make the server faster, or raise the"
                " route's timeout"
            ),
        ),
    ],
)
async def test_reasons(nursery, autojump_clock, protocol, harm, reason) -> None:
    fleet = Fleet(nursery, protocol)
    fleet.timeout = 5.0
    await fleet.start(1)
    harm(fleet.servers[0])
    got = await fleet.call()
    assert got.header("x-meshd-reason") == reason

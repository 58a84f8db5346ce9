"""Listeners of our own, and how a process's errors become one."""

from __future__ import annotations

import errno

import pytest

from meshd.app.process.runtime import ProcessDependencies, bind_problem, expected_error, listen
from meshd.app.settings import ListenAddress
from meshd.errors import ConfigError, StartError
from meshd.net.address import Address
from meshd.net.handover import BoundSocket


async def test_a_default_port_gives_way(deps: ProcessDependencies) -> None:
    taken = deps.network.listen(Address("127.0.0.1", 0))
    port = taken.address.port
    moved = listen(deps, ListenAddress(Address("127.0.0.1", port)), "admin")
    assert moved is not None
    assert moved.address.port > port
    moved.close()
    taken.close()


async def test_a_default_port_is_none_that_this_process_has_for_something_else(deps: ProcessDependencies) -> None:
    """The kernel would give one process a port twice, on loopback and everywhere."""
    outbound = listen(deps, ListenAddress(Address("127.0.0.1", 0)), "outbound")
    assert outbound is not None
    inbound = listen(deps, ListenAddress(Address("", outbound.address.port)), "inbound")
    assert inbound is not None
    assert inbound.address.port > outbound.address.port
    outbound.close()
    inbound.close()


async def test_an_asked_for_port_does_not(deps: ProcessDependencies) -> None:
    taken = deps.network.listen(Address("127.0.0.1", 0))
    with pytest.raises(StartError) as caught:
        listen(deps, ListenAddress(taken.address, explicit=True), "admin")
    assert caught.value.exit_code == 78
    assert f"--admin {taken.address}: address already in use" in str(caught.value)
    taken.close()


async def test_a_port_of_our_own_choice_is_where_the_predecessor_had_it(deps: ProcessDependencies) -> None:
    first = deps.network.listen(Address("127.0.0.1", 0))
    before = first.address
    deps.resources.receive([BoundSocket(each.address, each.sock.dup()) for each in deps.resources.sockets])
    deps.resources.addresses = {"admin": before}
    for listening in (ListenAddress.default("127.0.0.1", 1), ListenAddress(Address("127.0.0.1", 0), explicit=True)):
        found = listen(deps, listening, "admin")
        assert found is not None
        found.close()
        assert (found.address == before) is (listening.address == Address("127.0.0.1", 1)), "handed over once"
    assert deps.resources.named["admin"] == found.address
    first.close()


async def test_an_address_that_is_not_ours(deps: ProcessDependencies) -> None:
    with pytest.raises(StartError, match=r"--admin 192\.0\.2\.1:1: .*; use an IP address of this machine$"):
        listen(deps, ListenAddress(Address("192.0.2.1", 1)), "admin")


@pytest.mark.parametrize(
    ("number", "port", "expected"),
    [
        (
            errno.EADDRINUSE,
            80,
            "reason; stop the process that listens there, or use another port (0 selects a free one)",
        ),
        (errno.EACCES, 80, "reason; ports below 1024 need root or CAP_NET_BIND_SERVICE"),
        (errno.EACCES, 8080, "reason"),
    ],
)
def test_the_hint_fits_the_cause(number: int, port: int, expected: str) -> None:
    assert bind_problem(OSError(number, "Reason"), port) == expected


async def test_off_listens_nowhere(deps: ProcessDependencies) -> None:
    assert listen(deps, ListenAddress(None, explicit=True), "admin") is None


def test_expected_errors_become_one() -> None:
    start = StartError("no", exit_code=69)
    group = BaseExceptionGroup("", [ConfigError("x"), ExceptionGroup("", [start])])
    assert expected_error(group) is start


def test_a_bug_among_them_is_a_bug() -> None:
    assert expected_error(BaseExceptionGroup("", [StartError("no"), RuntimeError("bug")])) is None

"""What a proxy tells of the hosts that it leaves alone, on its way to the control plane."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio
from trio.testing import MockClock

from meshd.app.proxy.reports import EjectedEndpoints
from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import MAX_REASON, read, write
from meshd.protocol.messages.reports import MOST_EJECTED, Ejected, Ejections
from meshd.proxy.upstream.endpoint import ConsecutiveErrors, Ejection
from tests.proxy.agent.rig import AgentRig, ControlRig

Launch = Callable[..., AgentRig]


def eject(ledger: EjectedEndpoints, host: str, seconds: float) -> None:
    ledger.note("outbound|80||a", host, Ejection(ConsecutiveErrors.SERVER, 5, trio.current_time() + seconds))


@pytest.mark.slow
async def test_an_ejection_is_told_at_once_and_a_flapping_host_makes_no_chatter(
    control: ControlRig, launch: Launch, autojump_clock: MockClock
) -> None:
    rig, ledger = launch(token=control.token(), trust_bundle=control.authority.bundle.pem), EjectedEndpoints()
    await trio.sleep(3)
    (node,) = control.nodes
    before = len(control.requests)
    eject(ledger, "10.0.0.1:80", 30)
    rig.agent.tell(ledger.headers)
    await trio.sleep(0.01)
    assert node.ejected(trio.current_time()).hosts == (
        Ejected("outbound|80||a", "10.0.0.1:80", "5 errors in a row", 30),
    )
    for _ in range(200):
        await trio.sleep(0.1)
        eject(ledger, "10.0.0.2:80", 0.05)
        rig.agent.tell(ledger.headers)
    assert len(control.requests) - before <= 6, "two renewals, one more for each, and a poll"
    assert [each.seconds for each in node.ejected(trio.current_time()).hosts] == [10]
    ledger.note("outbound|80||a", "10.0.0.1:80", None)
    await trio.sleep(10)
    assert not node.ejected(trio.current_time())
    await trio.sleep(60)
    assert [path for at, path in control.requests if at > trio.current_time() - 20].count("/v1/registration") <= 3


async def test_of_many_those_are_named_that_stay_out_longest(autojump_clock: MockClock) -> None:
    ledger = EjectedEndpoints()
    for number in range(100):
        eject(ledger, f"10.0.0.{number}:80", 10 + number)
    found = ledger.ejections()
    assert (len(found), len(found.hosts), found.more) == (100, MOST_EJECTED, 100 - MOST_EJECTED)
    assert (found.hosts[0].host, found.hosts[0].seconds) == ("10.0.0.99:80", 109)
    assert len(write(found)) < 8 * 1024
    await trio.sleep(120)
    assert ledger.headers() == ()


@pytest.mark.parametrize(
    "said",
    [
        b'{"more":-1}',
        b'{"hosts":[{"cluster":"c","host":"h","why":"a\\nb","seconds":1}]}',
        b'{"hosts":[{"cluster":"c","host":"h","why":"w","seconds":99999999999}]}',
        write(Ejections((Ejected("c", "h", "w", 1),) * MOST_EJECTED)).replace(
            b"[", b'[{"cluster":"c","host":"h","why":"w","seconds":1},'
        ),
        b'{"hosts":[{"cluster":"' + b"c" * (MAX_REASON + 1) + b'","host":"h","why":"w","seconds":1}]}',
    ],
)
def test_what_is_out_of_bounds_is_refused(said: bytes) -> None:
    with pytest.raises(ConfigError):
        read(Ejections, said, lenient=True)

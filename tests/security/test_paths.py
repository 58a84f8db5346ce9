"""Ways round a policy of paths: a request is judged by the path that is sent on, and gets the verdict that Envoy gives."""

from __future__ import annotations

import pytest

from meshd.policy.authz.filter import RequestAuthorization
from tests.security.proxies import start_guarded
from tests.support.builders.exchanges import exchange
from tests.support.builders.paths import ENVOYS, FORBIDDEN, MODES, STRICTER, authorization

STATUSES = {"D": 403, "P": 200, "R": 400}
VERDICTS = {**{target: verdicts for verdicts, targets in ENVOYS.items() for target in targets}, **STRICTER}


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("role", ["gateway", "sidecar"])
async def test_every_spelling(nursery, autojump_clock, role: str, mode: str) -> None:
    policy = authorization(FORBIDDEN)
    guarded = await start_guarded(nursery, role, policy, http={"path_normalization": mode})
    judge = RequestAuthorization(policy)
    for number, (target, verdicts) in enumerate(VERDICTS.items()):
        # What comes to one by HTTP/1.1 comes to the other by HTTP/2.
        http2 = (number % 2 == 0) == (role == "gateway")
        # An absolute URI is no path, and HTTP/2 has a field of its own for the host.
        wanted = 400 if http2 and target.startswith(b"http") else STATUSES[verdicts[MODES.index(mode)]]
        assert await guarded.ask(target, http2=http2) == wanted, (target, http2)
        arrived = [message.target.decode() for message in guarded.app.messages]
        assert len(arrived) == (wanted == 200), (target, http2)
        assert all(judge.request(exchange(target=path)) is None for path in arrived), (target, arrived)
        guarded.app.clear()

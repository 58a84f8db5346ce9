"""The work of a simulated mesh grows with its workloads and its services, but not with their product."""

import pytest

from meshd.agent.spool import Spool
from meshd.control.ca.tokens import TokenStore
from meshd.testing import Mesh
from meshd.testing.workloads import MAX_SEPARATE_MACHINES
from tests.support.builders.packed import filler

pytestmark = pytest.mark.slow


async def test_further_workloads_neither_download_nor_store_the_services_again(mesh: Mesh, monkeypatch) -> None:
    calls, add = [], Spool.add
    monkeypatch.setattr(Spool, "add", lambda spool, pack: calls.append(spool) or add(spool, pack))
    monkeypatch.setattr(TokenStore, "list", lambda _store: pytest.fail("a new token has read all others"))
    await mesh.apply(filler(11))
    services = [mesh.service(f"w{number}") for number in range(MAX_SEPARATE_MACHINES + 4)]
    await mesh.settled()
    downloaders = [spool for spool in set(calls) if calls.count(spool) > 50]
    assert len(downloaders) == MAX_SEPARATE_MACHINES + 1
    last = services[-1]
    assert len(list((mesh.directory / f"{last.name}.default").rglob("*"))) < 12

    await mesh.control.kill()
    await last.sidecar.restart()
    assert (await mesh.call(last.name, "GET http://w0/")).served_by == "w0"

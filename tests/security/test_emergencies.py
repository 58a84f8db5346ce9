"""What an operator does in an emergency takes effect, also while other things fail."""

from __future__ import annotations

import json

import pytest
import trio

from meshd.certs.authority import Subject
from meshd.control.ca.bans import IDENTITY, Ban, Bans
from meshd.errors import ConfigError
from meshd.testing import Mesh
from meshd.units import DAYS
from tests.journeys.bookinfo import add_reviews, ask_as, statuses
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import app_policy, mesh_config

OK = "HTTP/1.1 200 OK"


@pytest.mark.parametrize("failed", ["store", pytest.param("compiler", marks=pytest.mark.slow), "download"])
async def test_a_ban_needs_no_configuration(mesh: Mesh, monkeypatch, failed) -> None:
    def fail(*_):
        raise ConfigError("failed")

    theirs = make_ca("theirs", not_before=mesh.wall_clock() - DAYS)
    entry = {"trustDomains": ["other.example"], "pem": theirs.pem}
    policy = app_policy("AuthorizationPolicy", "reviews", "rules: [{from: [{source: {principals: ['*']}}]}]")
    await add_reviews(mesh, mesh_config(json.dumps({"caCertificates": [entry]})), policy)
    assert await statuses(mesh, 1) == [200]
    authority = mesh.control.components.authority
    stolen = authority.make_identity(Subject("spiffe://cluster.local/ns/default/sa/stolen"))
    partner = theirs.issue(
        "spiffe://other.example/ns/web/sa/shop", not_before=mesh.wall_clock() - 60, bundle_pem=authority.bundle.pem
    )
    if failed == "download":
        monkeypatch.setattr("meshd.protocol.snapshot.decoder.decode", fail)
        mesh.put(
            app_policy("AuthorizationPolicy", "reviews", "rules: [{}]").replace("name: ", "name: new-"), "new.yaml"
        )
    else:
        if failed == "store":
            monkeypatch.setattr(mesh.store, "run", lambda _: trio.Event().wait())
        else:
            monkeypatch.setattr("meshd.control.publisher.PublishedConfig.of", fail)
        await mesh.control.kill()
        mesh.control.start()
    await trio.sleep(40)
    bans = Bans(mesh.control.state / "bans", mesh.wall_clock)
    bans.add(Ban(IDENTITY, stolen.spiffe_id, mesh.wall_clock()))
    await trio.sleep(12)
    assert (await ask_as(mesh, stolen), await ask_as(mesh, partner)) == ("refused", OK)
    bans.remove(IDENTITY, stolen.spiffe_id)
    await trio.sleep(12)
    assert await ask_as(mesh, stolen) == OK

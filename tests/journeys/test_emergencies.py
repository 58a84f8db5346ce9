"""What an operator does in an emergency takes effect, also while other things fail."""

from __future__ import annotations

import json
import re
import shutil

import attrs
import pytest
import trio

from meshd.app.control.backup.directory import read_directory
from meshd.certs.acme.jws import AccountKey
from meshd.certs.acme.orders import Account
from meshd.certs.acme.storage import StateFiles
from meshd.certs.authority import Subject
from meshd.control.api.operator.roles import Role
from meshd.control.api.requests import Caller
from meshd.control.ca.bans import IDENTITY, Ban, Bans
from meshd.control.ca.jwt import JwtAuthority
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.testing import Mesh
from meshd.units import DAYS
from tests.journeys.bookinfo import add_reviews, ask_as, statuses
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import app_policy, mesh_config
from tests.support.mesh.acme import restart_with_certificate
from tests.support.mesh.control_client import remove_by_force
from tests.support.system.paths import ROOT

pytestmark = pytest.mark.undisturbed(reason="the scenarios break or restart the control plane themselves")

OK = "HTTP/1.1 200 OK"
PAGE = ROOT / "docs/security/revoke-and-recover.md"
SECRET = re.compile(rb"BEGIN [A-Z ]*PRIVATE KEY-----[^-]+|(?:local|meshd1\.\w+|meshdop1\.\w+)\.[\w-]{32,}")


@pytest.mark.parametrize(
    "failed", ["store", "store and saved roots", pytest.param("compiler", marks=pytest.mark.slow), "download"]
)
async def test_a_ban_needs_no_configuration(mesh: Mesh, monkeypatch, failed) -> None:
    def fail(*_, **__):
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
        if failed.startswith("store"):
            monkeypatch.setattr(mesh.store, "run", lambda _: trio.Event().wait())
        else:
            monkeypatch.setattr("meshd.control.publisher.PublishedConfig.of", fail)
        await mesh.control.kill()
        if failed.endswith("saved roots"):
            (mesh.control.state / "domains/trust.json").unlink()
        mesh.control.start()
    await trio.sleep(40)
    bans = Bans(mesh.control.state / "bans", mesh.wall_clock)
    bans.add(Ban(IDENTITY, stolen.spiffe_id, mesh.wall_clock()))
    await trio.sleep(12)
    assert (await ask_as(mesh, stolen), await ask_as(mesh, partner)) == ("refused", OK)
    bans.remove(IDENTITY, stolen.spiffe_id)
    await trio.sleep(12)
    # Without saved roots, only a ban justifies a new bundle.
    assert await ask_as(mesh, stolen) == ("refused" if failed.endswith("saved roots") else OK)


@pytest.mark.parametrize("event", ["forget", "rollout"])
async def test_no_event_publishes_a_mesh_before_the_store_is_read(mesh: Mesh, monkeypatch, event) -> None:
    await add_reviews(mesh, app_policy("AuthorizationPolicy", "reviews", "rules: []"))
    assert await statuses(mesh, 1) == [403]
    monkeypatch.setattr(mesh.store, "run", lambda _: trio.Event().wait())
    await mesh.control.kill()
    mesh.control.start()
    await trio.sleep(10)
    components = mesh.control.components
    caller = components.authority.make_identity(Subject("spiffe://cluster.local/ns/default/sa/orders"))
    if event == "forget":
        components.services.sidecars.learn("db.default.svc.cluster.local", ["db-1"], [])
        assert components.services.forget("db.default.svc.cluster.local", "default")
    else:
        mesh.control.program.pipeline.on_status()
    await trio.sleep(20)
    assert await ask_as(mesh, caller) == "HTTP/1.1 403 Forbidden"
    assert components.publisher.mesh is None


@pytest.mark.parametrize("domain", ["other.example", "cluster.local"])
async def test_a_saved_root_counts_again_only_if_the_store_has_it(mesh: Mesh, monkeypatch, domain) -> None:
    def trusting(ca):
        return mesh_config(json.dumps({"caCertificates": [{"trustDomains": [domain], "pem": ca.pem}]}))

    async def run_later(accept):
        await store_is_back.wait()
        await run_store(accept)

    old, new = (make_ca(name, not_before=mesh.wall_clock() - DAYS) for name in ("old", "new"))
    mesh.put(trusting(old), "roots.yaml")
    await add_reviews(
        mesh, app_policy("AuthorizationPolicy", "reviews", "rules: [{from: [{source: {principals: ['*']}}]}]")
    )
    assert await statuses(mesh, 1) == [200]
    authority, file = mesh.control.components.authority, mesh.control.state / "domains/trust.json"
    stolen = authority.make_identity(Subject("spiffe://cluster.local/ns/default/sa/stolen"))
    caller = old.issue(
        f"spiffe://{domain}/ns/web/sa/shop", not_before=mesh.wall_clock() - 60, bundle_pem=authority.bundle.pem
    )
    saved = file.read_bytes()
    mesh.put(trusting(new), "roots.yaml")
    await trio.sleep(5)
    assert (await ask_as(mesh, stolen), await ask_as(mesh, caller)) == (OK, "refused")

    # A replica that was down during the change has such a file.
    await mesh.control.kill()
    file.write_bytes(saved)
    Bans(mesh.control.state / "bans", mesh.wall_clock).add(Ban(IDENTITY, stolen.spiffe_id, mesh.wall_clock()))
    store_is_back, run_store = trio.Event(), mesh.store.run
    monkeypatch.setattr(mesh.store, "run", run_later)
    mesh.control.start()
    await trio.sleep(40)
    assert (await ask_as(mesh, stolen), await ask_as(mesh, caller)) == ("refused", "refused")

    mesh.put(trusting(old), "roots.yaml")
    store_is_back.set()
    await trio.sleep(12)
    assert await ask_as(mesh, caller) == OK


def secrets_in(state):
    """The file of each private key and credential. A backup has the same files."""
    files = read_directory(state, lambda _: True)
    return {secret: name for name, data in files.items() for secret in SECRET.findall(data)}


async def test_the_steps_after_a_theft_leave_no_stolen_secret_in_use(mesh: Mesh, tmp_path) -> None:
    await restart_with_certificate(mesh, make_ca(not_before=mesh.wall_clock() - 60))
    rules = "jwtRules: [{issuer: 'spiffe://cluster.local', audiences: [reviews]}]"
    await add_reviews(mesh, app_policy("RequestAuthentication", "reviews", rules))
    state, components, page = mesh.control.state, mesh.control.components, PAGE.read_text(encoding="utf-8")
    components.api_context.access.operators.add("ann", Role.ADMIN)
    components.api_context.tokens.create("default", "new")
    acme, key = StateFiles(state, "https://ca.test/directory"), AccountKey.create()
    acme.write_key(key)
    acme.write_account(Account(key, "https://ca.test/1", "a@example.com"))

    stolen = secrets_in(state)
    places = {name.partition("/")[0] for name in stolen.values()}
    assert places == {"ca", "jwt", "local-secret", "acme"}, "add a new kind of secret to the page and to this test"
    name = "spiffe://cluster.local/ns/default/sa/orders"
    identity = components.authority.make_identity(Subject(name))
    local = Caller(Address("127.0.0.1", 1), bearer=components.secret)
    signer = JwtAuthority(shutil.copytree(state / "jwt", tmp_path / "stolen"), "cluster.local", mesh.wall_clock)
    forged = {"authorization": f"Bearer {signer.sign(name, ['reviews']).token}"}
    assert (await statuses(mesh, 1, forged), await ask_as(mesh, identity)) == ([200], OK)
    assert components.api_context.issuer.is_local(local)

    await remove_by_force(mesh)
    await mesh.sleep(10)
    identity = attrs.evolve(identity, bundle_pem=components.authority.bundle.pem)
    assert (await statuses(mesh, 1, forged), await ask_as(mesh, identity)) == ([401], "refused")
    token = components.ca.jwt.sign(name, ["reviews"]).token
    assert await statuses(mesh, 1, {"authorization": f"Bearer {token}"}) == [200]
    assert not (state / "local-secret").exists()

    for pattern in re.search(r"control && rm -f (.*)'", page)[1].split():
        for path in state.glob(pattern):
            path.unlink()
    await mesh.control.restart()
    assert not mesh.control.components.api_context.issuer.is_local(local)
    assert [name for secret, name in secrets_in(state).items() if secret in stolen] == []
    assert await statuses(mesh, 1, forged) == [401]

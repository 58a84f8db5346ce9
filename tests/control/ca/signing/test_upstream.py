"""Vault signs the mesh's authority; on virtual time."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from pathlib import Path

import attrs
import pytest
import trio

from meshd.certs.authority import Subject
from meshd.certs.tls.clients import client_tls
from meshd.control.ca.authority import Authority, open_authority
from meshd.control.ca.signing.upstream import CredentialError, Renewal, UpstreamCa, Vault, VaultFault, vault_fault
from meshd.control.ca.signing.vault import Login, VaultSettings
from meshd.errors import ConfigError, IdentityError
from meshd.net.address import Address
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Service, ServiceError, to_service_error
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from tests.support.builders.pki import DAY, REVIEWS, make_ca
from tests.support.fakes.authorities import FakeVault
from tests.support.fakes.backends import FakeUpstream

HOUR = 3600.0
HERE = Address("10.0.0.1", 8200)


@attrs.define(eq=False)
class StateAndVault:
    """A control plane's state directory, and Vault."""

    state: Path
    vault: FakeVault
    world: ClientContext
    clock: Callable[[], float]

    def renewal(self, login: Login = Login(given="hvs.given")) -> tuple[Renewal, Vault]:
        vault = Vault(VaultSettings("http://vault:8200", login=login), self.world)
        rng = random.Random(1)
        return Renewal(vault, self.state, "cluster.local", self.clock, rng=rng, ttl=DAY), vault

    def authority(self) -> Authority:
        source = UpstreamCa(self.state, "vault", "http://vault:8200/pki")
        return open_authority(self.state, "cluster.local", self.clock, plugin=source)


@pytest.fixture
async def place(tmp_path: Path, nursery: trio.Nursery) -> StateAndVault:
    base = time.time() - trio.current_time()

    def clock() -> float:
        return base + trio.current_time()

    timers = Timers()
    nursery.start_soon(timers.run)
    network = MemoryNetwork()
    vault = FakeVault(clock)
    await nursery.start(FakeUpstream("vault", vault.behave).run, network, HERE)
    resolver = StaticResolver({"vault": (HERE.host,)})
    return StateAndVault(
        tmp_path, vault, ClientContext(network, resolver, timers, random.Random(1), clock, client_tls), clock
    )


async def test_it_signs_an_intermediate_for_a_key_that_stays_here(place: StateAndVault) -> None:
    renewal, _ = place.renewal()
    await renewal.begin()
    (signed,) = place.vault.signed
    assert (signed["ttl"], signed["uri_sans"], signed["max_path_length"]) == ("86400s", "spiffe://cluster.local", 0)
    authority = place.authority()
    assert authority.bundle.pem == place.vault.ca.pem
    assert authority.make_identity(Subject(REVIEWS)).chain_pem.count("BEGIN") == 2
    # There is one: a control plane that starts again asks nobody.
    place.vault.sealed = True
    await place.renewal()[0].begin()


@pytest.mark.parametrize(
    "method", ["approle:mesh:FILE", "approle@approle:mesh:FILE", "kubernetes:mesh:FILE", "token:TOKEN"]
)
async def test_ways_to_log_in(place: StateAndVault, tmp_path: Path, method: str) -> None:
    (tmp_path / "secret").write_text("s3cret\n")
    (tmp_path / "token").write_text("hvs.given\n")
    text = method.replace("FILE", str(tmp_path / "secret")).replace("TOKEN", str(tmp_path / "token"))
    await place.renewal(Login.parse(text))[0].begin()
    assert place.vault.signed


async def test_a_server_that_does_not_know_the_new_token_yet(
    place: StateAndVault, tmp_path: Path, autojump_clock: object
) -> None:
    (tmp_path / "secret").write_text("s3cret\n")
    place.vault.behind = [500, 412, 412]
    await place.renewal(Login.parse(f"approle:mesh:{tmp_path / 'secret'}"))[0].begin()
    assert place.vault.signed
    (tmp_path / "secret").write_text("")
    place.authority()
    (tmp_path / "upstream-ca.json").unlink()
    with pytest.raises(ConfigError, match="secret for Vault is empty"):
        await place.renewal(Login.parse(f"approle:mesh:{tmp_path / 'secret'}"))[0].begin()


@pytest.mark.parametrize("text", ["", "token", "approle:mesh", "kubernetes", "cert:a", "userpass:a:b"])
def test_what_is_no_way_to_log_in(text: str) -> None:
    with pytest.raises(ConfigError, match="expected token:FILE, approle:ROLE_ID"):
        Login.parse(text)


@pytest.mark.parametrize(("age", "backdate"), [(2, "1s"), (31, "30s"), (HOUR, "1800s"), (DAY, "4320s")])
async def test_a_young_root(place: StateAndVault, age: float, backdate: str) -> None:
    place.vault.ca = make_ca("young", not_before=place.clock() - age, not_after=4e9)
    await place.renewal()[0].begin()
    assert [each["not_before_duration"] for each in place.vault.signed] == [backdate]


async def test_a_lifetime_that_vault_shortens_is_reported(
    place: StateAndVault, caplog: pytest.LogCaptureFixture
) -> None:
    vault = place.renewal()[1]
    await Renewal(vault, place.state, "cluster.local", place.clock, rng=random.Random(1), ttl=60 * DAY).begin()
    assert "valid for 720.0 hours instead of 1440.0: raise max_lease_ttl" in caplog.text


async def test_it_refuses_us(place: StateAndVault) -> None:
    with pytest.raises(ConfigError, match="Vault at http://vault:8200 responded with status 403: permission denied"):
        await place.renewal(Login(given="hvs.old"))[0].begin()


@pytest.mark.slow
async def test_it_is_renewed_in_time_and_may_be_away_for_hours(
    place: StateAndVault, nursery: trio.Nursery, autojump_clock: object
) -> None:
    renewal, vault = place.renewal()
    place.vault.sealed = True
    with trio.move_on_after(60):
        await renewal.begin()
    assert "status 503: Vault is sealed" in renewal.problem
    place.vault.sealed = False
    await renewal.begin()
    authority = place.authority()
    nursery.start_soon(renewal.run)
    nursery.start_soon(vault.run)
    for _ in range(2):
        await trio.sleep(13 * HOUR)
        assert authority.changed()
        assert authority.reload()
        assert authority.signer.not_after > place.clock() + 20 * HOUR
    assert len(place.vault.signed) == 3
    UpstreamCa(place.state, "", "").request_renewal()
    await trio.sleep(35)
    assert len(place.vault.signed) == 4
    assert authority.reload()
    assert place.vault.renewed == 2
    # Half a life is left for it to come back.
    place.vault.sealed = True
    await trio.sleep(20 * HOUR)
    assert "Vault is sealed" in renewal.problem
    assert authority.make_identity(Subject(REVIEWS)).not_after > place.clock()
    place.vault.sealed = False
    await trio.sleep(700)
    assert authority.reload()
    assert renewal.problem == ""


async def test_another_root_there_signs_when_it_is_trusted(place: StateAndVault) -> None:
    renewal, _ = place.renewal()
    await renewal.begin()
    authority = place.authority()
    place.vault.ca = make_ca("company 2", not_after=4e9)
    await renewal._obtain()
    assert authority.reload()
    assert authority.coming is not None
    assert len(authority.bundle.roots) == 2
    authority.activate()
    assert authority.bundle.roots[0] == place.vault.ca.pem


@pytest.mark.parametrize(
    ("error", "fault"),
    [
        (
            ServiceError("Vault", "", status=503, body=b'{"errors":["Vault is sealed"]}', temporary=True),
            VaultFault.SEALED,
        ),
        (ServiceError("Vault at https://sealed.example", "did not respond", temporary=True), VaultFault.NO_RESPONSE),
        (to_service_error(Service("Vault", "https://vault"), IdentityError("expired")), VaultFault.UNTRUSTED),
        (ServiceError("Vault", "", status=403, body=b'{"errors":["namespace not authorized"]}'), VaultFault.LOGIN),
        (ServiceError("Vault", "", status=400, body=b'{"errors":["invalid role or secret ID"]}'), VaultFault.LOGIN),
        (CredentialError("the file is empty"), VaultFault.LOGIN),
        (ServiceError("Vault at https://credentials.example", "", status=404), VaultFault.OTHER),
        (OSError("the disk is full"), VaultFault.OTHER),
    ],
)
def test_the_cause_of_a_failure_does_not_depend_on_our_message(error: Exception, fault: VaultFault) -> None:
    assert vault_fault(error) is fault

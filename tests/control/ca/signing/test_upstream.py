"""Vault signs the mesh's authority; on virtual time."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

import attrs
import pytest
import trio

from meshd.certs.authority import Subject
from meshd.control.ca.authority import Authority, open_authority
from meshd.control.ca.signing.upstream import (
    CredentialError,
    CredentialFileError,
    Renewal,
    UpstreamCa,
    Vault,
    VaultFault,
    vault_fault,
)
from meshd.control.ca.signing.vault import Login, VaultSettings
from meshd.errors import ConfigError, IdentityError
from meshd.net.address import Address
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Service, ServiceError, to_service_error
from meshd.net.memory import StaticResolver
from tests.support.builders.pki import DAY, REVIEWS, make_ca
from tests.support.fakes.authorities import FakeVault
from tests.support.fakes.backends import FakeUpstream
from tests.support.fakes.services import serve_at
from tests.support.mesh.control import WallClock

HOUR = 3600.0
ADDRESS = Address("10.0.0.1", 8200)


@attrs.define(eq=False)
class StateAndVault:
    """A control plane's state directory, and Vault."""

    state: Path
    vault: FakeVault
    context: ClientContext
    clock: Callable[[], float]

    def renewal(self, login: Login = Login(token="hvs.given")) -> tuple[Renewal, Vault]:
        vault = Vault(VaultSettings("http://vault:8200", login=login), self.context)
        rng = random.Random(1)
        return Renewal(vault, self.state, "cluster.local", self.clock, rng=rng, ttl=DAY), vault

    def authority(self) -> Authority:
        source = UpstreamCa(self.state, "vault", "http://vault:8200/pki")
        return open_authority(self.state, "cluster.local", self.clock, plugin=source)


@pytest.fixture
async def setup(tmp_path: Path, nursery: trio.Nursery) -> StateAndVault:
    clock = WallClock()
    vault = FakeVault(clock)
    context = await serve_at(nursery, FakeUpstream("vault", vault.behave), ADDRESS)
    context = attrs.evolve(context, resolver=StaticResolver({"vault": (ADDRESS.host,)}), wall_clock=clock)
    return StateAndVault(tmp_path, vault, context, clock)


async def test_it_signs_an_intermediate_for_a_key_that_stays_here(setup: StateAndVault) -> None:
    renewal, _ = setup.renewal()
    await renewal.begin()
    (signed,) = setup.vault.signed
    assert (signed["ttl"], signed["uri_sans"], signed["max_path_length"]) == ("86400s", "spiffe://cluster.local", 0)
    authority = setup.authority()
    assert authority.bundle.pem == setup.vault.ca.pem
    assert authority.make_identity(Subject(REVIEWS)).chain_pem.count("BEGIN") == 2
    # There is one: a control plane that starts again asks nobody.
    setup.vault.sealed = True
    await setup.renewal()[0].begin()


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    "method", ["approle:mesh:FILE", "approle@approle:mesh:FILE", "kubernetes:mesh:FILE", "token:TOKEN"]
)
async def test_ways_to_log_in(setup: StateAndVault, tmp_path: Path, method: str) -> None:
    (tmp_path / "secret").write_text("s3cret\n")
    (tmp_path / "token").write_text("hvs.given\n")
    text = method.replace("FILE", str(tmp_path / "secret")).replace("TOKEN", str(tmp_path / "token"))
    await setup.renewal(Login.parse(text))[0].begin()
    assert setup.vault.signed


async def test_a_server_that_does_not_know_the_new_token_yet(
    setup: StateAndVault, tmp_path: Path, autojump_clock: object
) -> None:
    (tmp_path / "secret").write_text("s3cret\n")
    setup.vault.behind = [500, 412, 412]
    await setup.renewal(Login.parse(f"approle:mesh:{tmp_path / 'secret'}"))[0].begin()
    assert setup.vault.signed
    (tmp_path / "secret").write_text("")
    setup.authority()
    (tmp_path / "upstream-ca.json").unlink()
    with pytest.raises(ConfigError, match="secret for Vault is empty"):
        await setup.renewal(Login.parse(f"approle:mesh:{tmp_path / 'secret'}"))[0].begin()


@pytest.mark.parametrize("text", ["", "token", "approle:mesh", "kubernetes", "cert:a", "userpass:a:b"])
def test_what_is_no_way_to_log_in(text: str) -> None:
    with pytest.raises(ConfigError, match="expected token:FILE, approle:ROLE_ID"):
        Login.parse(text)


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(("age", "backdate"), [(2, "1s"), (31, "30s"), (HOUR, "1800s"), (DAY, "4320s")])
async def test_a_young_root(setup: StateAndVault, age: float, backdate: str) -> None:
    setup.vault.ca = make_ca("young", not_before=setup.clock() - age, not_after=4e9)
    await setup.renewal()[0].begin()
    assert [each["not_before_duration"] for each in setup.vault.signed] == [backdate]


async def test_a_lifetime_that_vault_shortens_is_reported(
    setup: StateAndVault, caplog: pytest.LogCaptureFixture
) -> None:
    vault = setup.renewal()[1]
    await Renewal(vault, setup.state, "cluster.local", setup.clock, rng=random.Random(1), ttl=60 * DAY).begin()
    assert "valid for 720.0 hours instead of 1440.0: raise max_lease_ttl" in caplog.text


async def test_it_refuses_us(setup: StateAndVault) -> None:
    with pytest.raises(ConfigError, match="Vault at http://vault:8200 responded with status 403: permission denied"):
        await setup.renewal(Login(token="hvs.old"))[0].begin()


@pytest.mark.slow
async def test_it_is_renewed_in_time_and_may_be_away_for_hours(
    setup: StateAndVault, nursery: trio.Nursery, autojump_clock: object
) -> None:
    renewal, vault = setup.renewal()
    setup.vault.sealed = True
    with trio.move_on_after(60):
        await renewal.begin()
    assert "status 503: Vault is sealed" in renewal.problem
    setup.vault.sealed = False
    await renewal.begin()
    authority = setup.authority()
    nursery.start_soon(renewal.run)
    nursery.start_soon(vault.run)
    for _ in range(2):
        await trio.sleep(13 * HOUR)
        assert authority.changed()
        assert authority.reload()
        assert authority.signer.not_after > setup.clock() + 20 * HOUR
    assert len(setup.vault.signed) == 3
    UpstreamCa(setup.state, "", "").request_renewal()
    await trio.sleep(35)
    assert len(setup.vault.signed) == 4
    assert authority.reload()
    assert setup.vault.renewed == 2
    # Half a life is left for it to come back.
    setup.vault.sealed = True
    await trio.sleep(20 * HOUR)
    assert "Vault is sealed" in renewal.problem
    assert authority.make_identity(Subject(REVIEWS)).not_after > setup.clock()
    setup.vault.sealed = False
    await trio.sleep(700)
    assert authority.reload()
    assert renewal.problem == ""


@pytest.mark.parametrize("restarts", [False, True])
async def test_another_root_there_signs_when_it_is_trusted(setup: StateAndVault, restarts: bool) -> None:
    renewal, _ = setup.renewal()
    await renewal.begin()
    authority = setup.authority()
    setup.vault.ca = make_ca("company 2", not_after=4e9)
    await renewal._obtain()
    assert authority.reload()
    if restarts:
        authority = setup.authority()
    assert authority.next_signer is not None
    assert authority.bundle.roots[0] != setup.vault.ca.pem
    outdated = (setup.state / "previous-ca.json").read_bytes()
    assert len(authority.bundle.roots) == 2
    authority.activate()
    assert authority.bundle.roots[0] == setup.vault.ca.pem
    assert not (setup.state / "previous-ca.json").exists()
    # A new pod can get an old copy of the file.
    authority.make_identity(Subject(REVIEWS))
    (setup.state / "previous-ca.json").write_bytes(outdated)
    assert setup.authority().bundle.roots[0] == setup.vault.ca.pem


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
        (CredentialError("the token has no permission"), VaultFault.LOGIN),
        (CredentialFileError("the file is empty"), VaultFault.CREDENTIAL_FILE),
        (ServiceError("Vault", "", status=502, temporary=True), VaultFault.UNAVAILABLE),
        (ServiceError("Vault at https://credentials.example", "", status=404), VaultFault.OTHER),
        (OSError("the disk is full"), VaultFault.OTHER),
    ],
)
def test_the_cause_of_a_failure_does_not_depend_on_our_message(error: Exception, fault: VaultFault) -> None:
    assert vault_fault(error) is fault


async def test_an_unusable_intermediate_never_prevents_a_start(setup: StateAndVault) -> None:
    renewal, _ = setup.renewal()
    await renewal.begin()
    source, complete = UpstreamCa(setup.state, "", ""), setup.vault.ca
    material = source.read()
    setup.vault.ca = make_ca("expired", not_before=setup.clock() - 9 * DAY, not_after=setup.clock() - DAY)
    with pytest.raises(ConfigError, match="the new intermediate cannot be used"):
        await renewal._obtain()
    assert source.read() == material
    # An earlier release may have stored such an intermediate.
    source.keep(attrs.evolve(material, chain_pem=""))
    setup.vault.ca = complete
    await setup.renewal()[0].begin()
    assert setup.authority().bundle.pem == complete.pem

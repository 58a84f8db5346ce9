"""Which caller gets a certificate, and for which identity."""

from __future__ import annotations

import time
from pathlib import Path
from random import Random
from unittest.mock import Mock

import attrs
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from trio.testing import MockClock

from meshd.certs.spiffe.id import SpiffeId
from meshd.control.api.requests import Caller, Refusal, ServiceAccount
from meshd.control.audit import AuditLog
from meshd.control.ca.authority import open_authority
from meshd.control.ca.bans import Ban
from meshd.control.ca.issuer import ControlIdentity, Issuer, IssueRates
from meshd.control.ca.serials import machine_prefix
from meshd.control.ca.tokens import TokenStore
from meshd.errors import IdentityError
from meshd.net.address import Address
from meshd.net.token_bucket import Rate
from meshd.protocol.messages.proxy import CertificateRequest
from tests.support.mesh.control import RunningControl
from tests.support.mesh.control_client import Client, audit_lines, request, start_control

TOKEN = "eyJhbGciOi.eyJpc3MiOi.c2lnbmF0dXJl"


async def review(token: str) -> ServiceAccount:
    await trio.lowlevel.checkpoint()
    if token == f"{TOKEN}-away":
        raise Refusal(503, "no_kubernetes", "Kubernetes cannot be asked", retry_after=5.0)
    if token != TOKEN:
        raise IdentityError("Kubernetes does not know this token")
    return ServiceAccount("shop", "web", "web-1")


async def test_a_pod_is_who_its_cluster_says(tmp_path: Path, nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    control = await start_control(tmp_path, nursery, review=review)
    client = Client(control)

    async def ask(token: str, **fields: str) -> tuple[int, str]:
        body = request() | fields
        answer = await client.ask("POST", "/v1/certificates", body, authorization=f"Bearer {token}", meshd_node="n1")
        return answer.status, answer.json.get("spiffe_id") or answer.json["message"]

    good = {"namespace": "", "service_account": ""}
    assert await ask(TOKEN, **good) == (200, "spiffe://cluster.local/ns/shop/sa/web")
    (line,) = audit_lines(control.state)
    assert line["by"] == "pod shop/web-1"
    status, message = await ask(TOKEN, namespace="bank", service_account="")
    assert (status, "is for shop/web, but --namespace is 'bank'" in message) == (403, True)
    assert (await ask(f"{TOKEN}-other", **good))[0] == 403
    assert (await ask(f"{TOKEN}-away", **good))[0] == 503
    assert await ask(control.token(), **good) == (200, "spiffe://cluster.local/ns/default/sa/reviews")
    for _ in range(30):
        status, _ = await ask(f"{TOKEN}-other", **good)
    assert status == 429, "a cluster is not asked for whoever guesses"


async def test_without_a_cluster_such_a_token_is_a_wrong_join_token(tmp_path: Path, nursery: trio.Nursery) -> None:
    control = await start_control(tmp_path, nursery)
    answer = await Client(control).ask("POST", "/v1/certificates", request(), authorization=f"Bearer {TOKEN}")
    assert answer.status == 403


SECRET = "local.secret"
WEB = "spiffe://cluster.local/ns/shop/sa/web"
STRANGER = Caller(Address("10.0.0.5", 4000))
WORKLOAD = attrs.evolve(STRANGER, spiffe=SpiffeId.parse(WEB))
CONTAINER = attrs.evolve(WORKLOAD, serial=f"{machine_prefix('one')}12")
OWNER = Caller(Address("127.0.0.1", 4000), bearer=SECRET)
CSR = request()["csr"]


class Ca:
    """An issuer with its state directory."""

    def __init__(self, state: Path) -> None:
        self.state, self.authority = state, open_authority(state, "cluster.local", time.time)
        self.tokens, self.audit = TokenStore(state / "tokens", time.time), AuditLog(state / "audit.log", time.time)
        self.issuer = Issuer(self.authority, self.tokens, self.audit, local_secret=SECRET)

    def issue(self, caller: Caller, now: float = 0.0, **fields: str) -> str | int:
        """The identity in the certificate, or the status of the refusal."""
        try:
            return self.issuer.issue(caller, CertificateRequest(CSR, **fields), now).spiffe_id
        except Refusal as refusal:
            return refusal.status

    def logged(self, *names: str) -> list[tuple[str, ...]]:
        return [tuple(line.get(name, "") for name in names) for line in audit_lines(self.state)]


@pytest.fixture
def ca(tmp_path: Path):
    ca = Ca(tmp_path)
    yield ca
    ca.audit.close()


def test_only_the_owner_on_this_machine_chooses_an_identity(ca: Ca) -> None:
    assert ca.issue(OWNER) == "spiffe://cluster.local/ns/default/sa/default"
    assert ca.issue(OWNER, namespace="shop", service_account="web") == WEB
    assert ca.issue(Caller(Address("/run/control.sock", 0)), namespace="shop", service_account="web") == WEB
    assert ca.issue(attrs.evolve(STRANGER, bearer=SECRET)) == 403
    assert [ca.issue(attrs.evolve(OWNER, bearer=each)) for each in ("local.other", "")] == [403, 401]
    ca.issuer = Issuer(ca.authority, ca.tokens, ca.audit)
    assert ca.issue(attrs.evolve(OWNER, bearer="")) == 401


def test_a_certificate_is_renewed_only_for_its_own_identity(ca: Ca) -> None:
    assert ca.issue(WORKLOAD, namespace="shop", service_account="web") == WEB
    assert [ca.issue(WORKLOAD, **{each: "other"}) for each in ("namespace", "service_account")] == [403, 403]
    assert [ca.issue(attrs.evolve(WORKLOAD, bearer="wrong")), ca.issue(STRANGER)] == [403, 401]
    assert ca.issue(attrs.evolve(STRANGER, account=ServiceAccount("shop", "web"))) == WEB
    assert ca.logged("identity", "by") == [
        *[(WEB, "certificate")] * 3,
        (WEB, "token"),
        ("", "token"),
        (WEB, "service account"),
    ]


def test_the_token_of_a_machine_gives_no_workload_a_certificate(ca: Ca) -> None:
    agent = attrs.evolve(STRANGER, bearer=ca.tokens.create("", "", node="one")[1])
    for field in ("namespace", "service_account"):
        with pytest.raises(Refusal, match="for the agent of the machine"):
            ca.issuer.issue(agent, CertificateRequest(CSR, **{field: "web"}), 0.0)
    assert ca.issue(attrs.evolve(agent, node="two")) == 403
    assert ca.issue(attrs.evolve(agent, node="one")) == "spiffe://cluster.local/meshd/node/one"


def test_a_request_for_another_identity_does_not_use_up_the_token(ca: Ca) -> None:
    name = x509.SubjectAlternativeName([x509.UniformResourceIdentifier("spiffe://cluster.local/ns/a/sa/admin")])
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).add_extension(name, critical=False)
    csr = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()).public_bytes(Encoding.PEM).decode()
    proxy = attrs.evolve(STRANGER, bearer=ca.tokens.create("shop", "web")[1])
    for caller in (OWNER, WORKLOAD, attrs.evolve(STRANGER, account=ServiceAccount("shop", "web")), proxy):
        with pytest.raises(Refusal, match="does not match its sender's identity"):
            ca.issuer.issue(caller, CertificateRequest(csr), 0.0)
    assert ca.issue(proxy) == WEB


def test_a_banned_node_gets_no_certificate(ca: Ca) -> None:
    agent = attrs.evolve(STRANGER, bearer=ca.tokens.create("", "", node="one")[1])
    ca.authority.bans.add(Ban("node", "one", time.time()))
    assert [ca.issue(agent), ca.issue(attrs.evolve(WORKLOAD, node="one"))] == [403, 403]
    assert ca.issue(CONTAINER) == 403
    assert ca.logged("event") == [("certificate_refused",)] * 3


@pytest.mark.parametrize("caller", [attrs.evolve(WORKLOAD, node="one"), CONTAINER])
def test_a_ban_while_the_certificate_is_signed_counts(ca: Ca, caller: Caller) -> None:
    class BanningLog:
        def write(self, _event: str, **_fields: object) -> None:
            ca.authority.bans.add(Ban("node", "one", time.time()))

    ca.issuer = Issuer(ca.authority, ca.tokens, BanningLog())
    assert ca.issue(caller) == 403


def test_requests_and_failures_have_rate_limits(ca: Ca) -> None:
    ca.issuer = Issuer(ca.authority, ca.tokens, ca.audit, rates=IssueRates(Rate(1.0, 3.0), Rate(1.0, 2.0)))
    assert [ca.issue(WORKLOAD, now) for now in (0, 0, 0, 0, 1)] == [WEB, WEB, WEB, 429, WEB]
    guess, valid = (attrs.evolve(STRANGER, bearer=each) for each in ("guess", ca.tokens.create("shop", "web")[1]))
    assert [ca.issue(each) for each in (guess, guess, valid)] == [403, 403, 429]
    assert ca.issue(valid, 1.0) == WEB


async def test_the_control_plane_renews_a_certificate_from_the_future(tmp_path, autojump_clock, nursery) -> None:
    now = [time.time()]
    identity = ControlIdentity(open_authority(tmp_path, "cluster.local", lambda: now[0]), lambda: now[0], Random(1))
    nursery.start_soon(identity.run)
    for jump in (86400, -86400):
        now[0] += jump
        await trio.sleep(400)
        assert identity.current.not_before <= now[0]


async def test_a_join_token_gives_one_key_its_identity(control: RunningControl) -> None:
    client, bearer = Client(control), f"Bearer {control.token('reviews')}"
    own = {"namespace": "default", "service_account": "reviews"}
    bodies = [request(service_account="ratings"), request(namespace="other"), {"csr": "x"}, request(**own), request()]
    answers = [await client.ask("POST", "/v1/certificates", each, authorization=bearer) for each in bodies]
    assert [each.status for each in answers] == [403, 403, 403, 200, 403]


def test_a_token_for_one_node_works_only_there(ca: Ca) -> None:
    proxy = attrs.evolve(STRANGER, bearer=ca.tokens.create("shop", "web", node="one")[1])
    assert [ca.issue(attrs.evolve(proxy, node=each)) for each in ("", "two", "one")] == [403, 403, WEB]


@pytest.mark.parametrize("reason", ["_requests", "_failures", "shared state"])
async def test_a_token_stays_unused_if_its_certificate_may_not_follow(tmp_path: Path, nursery, reason) -> None:
    control = await start_control(tmp_path, nursery)
    if reason == "shared state":
        control.authority.agreement = Mock(settle=control.authority.agreement.settle)
    else:
        setattr(control.issuer, reason, Mock(wait_for=lambda *_: 1.0))
    caller = Caller(Address("10.0.0.1", 1), bearer=control.token())
    await control.issuer.redeem_early(caller, CertificateRequest(request()["csr"]), 0.0)
    assert not control.tokens.list()[0].used

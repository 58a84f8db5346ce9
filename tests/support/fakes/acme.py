"""An ACME authority that checks each signature, nonce and state, and a gateway's certificates from it.

``respond`` has no sockets, so the same authority works in memory on virtual time and behind a real HTTPS server.
"""

from __future__ import annotations

import datetime
import hashlib
import hmac
import json
import math
import random
from base64 import urlsafe_b64decode
from collections import Counter, deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from meshd.app.proxy.certs.acme import AcmeMetrics
from meshd.certs.acme.jws import ExternalAccount
from meshd.certs.acme.orders import Authority
from meshd.certs.acme.renewer import AccountSettings, AutomaticCertificates
from meshd.certs.acme.storage import StateFiles
from meshd.certs.jwt.keys import read_keys
from meshd.certs.tls.clients import client_tls
from meshd.net.address import Address
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Trust
from meshd.net.http.abc import ServerStream
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from meshd.protocol.snapshot.root import ACME_CHALLENGE
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.builders.pki import DAY, TestCa, make_ca
from tests.support.builders.tokens import b64
from tests.support.fakes.backends import Behaviour, FakeUpstream, Received, answer, read_body

PREFIX = "urn:ietf:params:acme:error:"
HOST = "shop.example.com"
SITE = f"""
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {{name: site}}
spec:
  selector: {{istio: ingressgateway}}
  servers: [{{port: {{number: 443, name: https, protocol: HTTPS}}, hosts: [{HOST}], tls: {{mode: SIMPLE}}}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: site}}
spec: {{hosts: [{HOST}], gateways: [site], http: [{{directResponse: {{status: 200, body: {{string: hello}}}}}}]}}
"""
URL = "http://ca.test"
BEGIN = 1_800_000_000.0


class Refused(Exception):
    """A problem document."""

    def __init__(self, kind: str, detail: str, status: int = 400, retry_after: int = 0) -> None:
        super().__init__(detail)
        self.kind, self.detail, self.status, self.retry_after = kind, detail, status, retry_after


@attrs.frozen
class Wanted:
    """What the authority looks for at a host."""

    host: str
    kind: str
    token: str
    key_authorization: str


@attrs.define
class _Order:
    host: str
    account: str
    status: str = "pending"
    kind: str = ""
    error: dict[str, Any] | None = None
    looks: int = 0
    chain: str = ""
    replaces: str = ""


@attrs.define(eq=False)
class FakeAuthority:
    """``check`` looks at the host as a real authority does; it returns "" or the type of the error."""

    url: str
    clock: Callable[[], float]
    check: Callable[[Wanted], str] = lambda _: ""
    kinds: tuple[str, ...] = ("http-01", "tls-alpn-01", "dns-01")
    lifetime: float = 90 * DAY
    pending_looks: int = 1
    """How often an order stays in a state before it moves on."""
    retry_after: int = 0
    external: dict[str, bytes] = attrs.Factory(dict)
    """The customers, if an account needs one."""
    window: tuple[float, float] | None = None
    """The recommended time of renewals."""
    failed_status: str = ""
    """The status of a failed challenge whose authorization stays pending, as with step-ca."""
    ca: TestCa = attrs.Factory(make_ca)
    # What happened, and what is to happen.
    orders: dict[str, _Order] = attrs.Factory(dict)
    accounts: dict[str, dict[str, Any]] = attrs.Factory(dict)
    seen: Counter[str] = attrs.Factory(Counter)
    failures: deque[Refused] = attrs.Factory(deque)
    """Refusals for the next new orders."""
    bad_nonces: int = 0
    """How many of the next nonces are refused."""
    _nonces: set[str] = attrs.Factory(set)
    _number: int = 0

    def respond(self, method: str, path: str, body: bytes) -> tuple[int, dict[str, str], bytes]:
        """One request."""
        self._number += 1
        nonce = f"nonce{self._number:08}"
        self._nonces.add(nonce)
        headers = {"replay-nonce": nonce, "content-type": "application/json", "cache-control": "no-store"}
        name = path.strip("/").split("/")[0]
        self.seen[name] += 1
        try:
            status, more, data = self._respond(method, name, path, body)
        except Refused as refused:
            problem = {"type": PREFIX + refused.kind, "detail": refused.detail, "status": refused.status}
            more = {"retry-after": str(refused.retry_after)} if refused.retry_after else {}
            return refused.status, headers | more, json.dumps(problem).encode()
        return status, headers | more, data if isinstance(data, bytes) else json.dumps(data).encode()

    def _respond(self, method: str, name: str, path: str, body: bytes) -> tuple[int, dict[str, str], Any]:
        if name == "directory":
            names = {"newNonce": "nonce", "newAccount": "account", "newOrder": "new", "revokeCert": "revoke"}
            urls = {key: f"{self.url}/{value}" for key, value in names.items()}
            if self.window is not None:
                urls["renewalInfo"] = f"{self.url}/renewal"
            return 200, {}, urls | {"meta": {"externalAccountRequired": bool(self.external)}}
        if name == "nonce":
            return 200, {}, b""
        if name == "renewal":
            assert method == "GET"
            assert self.window is not None
            start, end = (datetime.datetime.fromtimestamp(each, datetime.UTC).isoformat() for each in self.window)
            return 200, {"retry-after": "21600"}, {"suggestedWindow": {"start": start, "end": end}}
        assert method == "POST", "everything else is a POST (RFC 8555, section 6.3)"
        payload, account, jwk = self._verified(path, json.loads(body))
        if name == "account":
            return self._account(payload, account, jwk)
        if not account:
            raise Refused("malformed", "only a new account may have a jwk")
        if name == "new":
            return self._new(payload, account)
        found = self.orders.get(path.strip("/").split("/")[1])
        if found is None or found.account != account:
            raise Refused("malformed", "no such resource", 404)
        number, *rest = path.strip("/").split("/")[1:]
        if name == "challenge":
            assert payload == {}, "the body is an empty object (RFC 8555, section 7.5.1)"
            if found.kind and not found.error:
                raise Refused("malformed", "the challenge is not pending")
            found.kind, found.looks = rest[0], 0
            return 200, self._later(), {"type": found.kind, "status": "processing", "url": f"{self.url}{path}"}
        return getattr(self, f"_{name}")(number, found, payload)  # type: ignore[no-any-return]

    def _verified(self, path: str, message: dict[str, str]) -> tuple[Any, str, dict[str, str]]:
        header = json.loads(_decode(message["protected"]))
        if header["nonce"] not in self._nonces or self.bad_nonces:
            self.bad_nonces = max(0, self.bad_nonces - 1)
            self._nonces.discard(header["nonce"])
            raise Refused("badNonce", "unknown nonce")
        self._nonces.remove(header["nonce"])
        assert header["url"] == f"{self.url}{path}"
        assert header["alg"] == "ES256"
        assert ("kid" in header) != ("jwk" in header)
        account = header.get("kid", "")
        if account and account not in self.accounts:
            raise Refused("accountDoesNotExist", "unknown account")
        if account and self.accounts[account]["status"] != "valid":
            raise Refused("unauthorized", f"the account is {self.accounts[account]['status']}", 403)
        jwk = header["jwk"] if "jwk" in header else self.accounts[account]["jwk"]
        (key,) = read_keys(jwk)
        signed = f"{message['protected']}.{message['payload']}".encode()
        assert key.verifies("ES256", _decode(message["signature"]), signed)
        return json.loads(_decode(message["payload"])) if message["payload"] else None, account, jwk

    def _account(self, payload: Any, account: str, jwk: dict[str, str]) -> tuple[int, dict[str, str], Any]:
        if account:
            if "mailto:refused@example.com" in (payload or {}).get("contact", ()):
                raise Refused("invalidContact", "this address is forbidden")
            self.accounts[account] |= payload or {}
            return 200, {}, {"status": "valid"}
        known = next((url for url, each in self.accounts.items() if each["jwk"] == jwk), "")
        if known:
            return 200, {"location": known}, {"status": "valid"}
        assert payload["termsOfServiceAgreed"] is True
        if self.external:
            self._bound(payload.get("externalAccountBinding"), jwk)
            if self.accounts:
                raise Refused("unauthorized", "the binding belongs to another account", 401)
        url = f"{self.url}/account/{len(self.accounts) + 1}"
        self.accounts[url] = {"status": "valid", "jwk": jwk, **payload}
        return 201, {"location": url}, {"status": "valid"}

    def _bound(self, binding: dict[str, str] | None, jwk: dict[str, str]) -> None:
        if binding is None:
            raise Refused("externalAccountRequired", "which customer is it?", 403)
        header = json.loads(_decode(binding["protected"]))
        assert (header["alg"], header["url"]) == ("HS256", f"{self.url}/account")
        assert json.loads(_decode(binding["payload"])) == jwk
        signed = f"{binding['protected']}.{binding['payload']}".encode()
        assert hmac.digest(self.external[header["kid"]], signed, "sha256") == _decode(binding["signature"])

    def _new(self, payload: Any, account: str) -> tuple[int, dict[str, str], Any]:
        if self.failures:
            raise self.failures.popleft()
        (identifier,) = payload["identifiers"]
        assert identifier["type"] == "dns"
        number = str(len(self.orders) + 1)
        order = _Order(identifier["value"], account, replaces=payload.get("replaces", ""))
        if order.replaces and any(each.chain and each.account != account for each in self.orders.values()):
            raise Refused("unauthorized", "another account requested the certificate", 403)
        if any(order.replaces and each.replaces == order.replaces for each in self.orders.values()):
            raise Refused("alreadyReplaced", "there is another order", 409)
        self.orders[number] = order
        return 201, {"location": f"{self.url}/order/{number}"}, self._shown(number, order)

    def _shown(self, number: str, order: _Order) -> dict[str, Any]:
        shown: dict[str, Any] = {
            "status": order.status,
            "identifiers": [{"type": "dns", "value": order.host}],
            "authorizations": [f"{self.url}/authz/{number}"],
            "finalize": f"{self.url}/finalize/{number}",
        }
        if order.status == "valid":
            shown["certificate"] = f"{self.url}/certificate/{number}"
        return shown | ({"error": order.error} if order.error else {})

    def _order(self, number: str, order: _Order, payload: Any) -> tuple[int, dict[str, str], Any]:
        assert payload is None
        if order.status == "processing":
            order.looks += 1
            if order.looks > self.pending_looks:
                order.status = "valid"
        return 200, self._later(), self._shown(number, order)

    def _later(self) -> dict[str, str]:
        return {"retry-after": str(self.retry_after)} if self.retry_after else {}

    def _authz(self, number: str, order: _Order, payload: Any) -> tuple[int, dict[str, str], Any]:
        assert payload is None
        status = {"pending": "pending", "invalid": "invalid"}.get(order.status, "valid")
        if order.kind and order.status == "pending":
            order.looks += 1
            if order.looks > self.pending_looks:
                self._validate(number, order)
                status = "valid" if order.status == "ready" else "invalid"
        own = "processing" if status == "pending" else status
        if self.failed_status and order.error:
            order.status, status, own = "pending", "pending", self.failed_status
        challenges = [
            {
                "type": kind,
                "url": f"{self.url}/challenge/{number}/{kind}",
                "status": own if kind == order.kind else "pending",
                "token": self._token(number, kind),
                **({"error": order.error} if order.error and kind == order.kind else {}),
            }
            for kind in self.kinds
        ]
        shown = {"status": status, "identifier": {"type": "dns", "value": order.host}, "challenges": challenges}
        return 200, self._later(), shown

    def _token(self, number: str, kind: str) -> str:
        return b64(hashlib.sha256(f"{number}{kind}".encode()).digest())

    def _validate(self, number: str, order: _Order) -> None:
        jwk = self.accounts[order.account]["jwk"]
        thumbprint = hashlib.sha256(json.dumps(jwk, separators=(",", ":"), sort_keys=True).encode()).digest()
        token = self._token(number, order.kind)
        problem = self.check(Wanted(order.host, order.kind, token, f"{token}.{b64(thumbprint)}"))
        order.looks = 0
        order.status = "invalid" if problem else "ready"
        if problem:
            order.error = {"type": PREFIX + problem, "detail": f"no proof at {order.host}", "status": 403}

    def _finalize(self, number: str, order: _Order, payload: Any) -> tuple[int, dict[str, str], Any]:
        if order.status != "ready":
            raise Refused("orderNotReady", f"the order is {order.status}", 403)
        request = x509.load_der_x509_csr(_decode(payload["csr"]))
        names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        if names.get_values_for_type(x509.DNSName) != [order.host] or not request.is_signature_valid:
            raise Refused("badCSR", "the request does not fit the order")
        order.chain = self._issue(request)
        order.status, order.looks = "processing", 0
        return 200, self._later(), self._shown(number, order)

    def _issue(self, request: x509.CertificateSigningRequest) -> str:
        start = datetime.datetime.fromtimestamp(math.floor(self.clock()), datetime.UTC)
        issuer = self.ca.certificate
        found = (
            x509.CertificateBuilder()
            .subject_name(x509.Name([]))
            .issuer_name(issuer.subject)
            .public_key(request.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(start)
            .not_valid_after(start + datetime.timedelta(seconds=self.lifetime))
            .add_extension(request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value, critical=True)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.public_key()), critical=False)  # type: ignore[arg-type]
            .sign(self.ca.key, hashes.SHA256())
        )
        return found.public_bytes(serialization.Encoding.PEM).decode() + self.ca.pem

    def _certificate(self, _number: str, order: _Order, payload: Any) -> tuple[int, dict[str, str], Any]:
        assert payload is None
        return 200, {"content-type": "application/pem-certificate-chain"}, order.chain.encode()


def _decode(text: str) -> bytes:
    assert "=" not in text
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))


NAME = f"acme:{HOST}"


@attrs.define(eq=False)
class AcmeSetup:
    """One gateway's certificates and their authority."""

    context: ClientContext
    state: Path
    authority: FakeAuthority
    upstream: FakeUpstream
    behave: Behaviour
    nursery: trio.Nursery
    published: list[Any] = attrs.Factory(list)

    def certificates(
        self, email: str = "you@example.com", external: ExternalAccount | None = None
    ) -> AutomaticCertificates:
        """A process that starts with the files of the last one."""
        client = Authority(f"{URL}/directory", self.context, Trust())
        files = StateFiles(self.state, client.url)
        made = AutomaticCertificates(
            client, files, AccountSettings(email, external), self.context, lambda: AcmeMetrics(Registry())
        )

        async def publish() -> None:
            await trio.lowlevel.checkpoint()
            self.published.append(made.additions)

        made.publish = publish
        self.authority.check = lambda wanted: _look(made, wanted)
        made.set_hosts([HOST])
        return made

    def start(self, **settings: Any) -> AutomaticCertificates:
        """``certificates`` that run in the background."""
        made = self.certificates(**settings)
        self.nursery.start_soon(made.run)
        return made

    async def run_for(self, seconds: float, **settings: Any) -> AutomaticCertificates:
        made = self.certificates(**settings)
        with trio.move_on_after(seconds):
            await made.run()
        return made

    def now(self) -> float:
        return self.context.wall_clock()


def _look(made: AutomaticCertificates, wanted: Wanted) -> str:
    """What the authority finds at the host."""
    if wanted.kind == "http-01":
        return (
            "" if dict(made.additions.http_challenges).get(wanted.token) == wanted.key_authorization else "connection"
        )
    return "" if made.secret(f"{ACME_CHALLENGE}{wanted.host}") is not None else "tls"


@pytest.fixture
async def setup(nursery: trio.Nursery, tmp_path: Path) -> AcmeSetup:
    timers, network = Timers(), MemoryNetwork()
    nursery.start_soon(timers.run)
    clock: Callable[[], float] = lambda: BEGIN + trio.current_time()  # noqa: E731
    context = ClientContext(
        network, StaticResolver({"ca.test": ("10.0.0.1",)}), timers, random.Random(1), clock, client_tls
    )
    authority = FakeAuthority(URL, clock)

    async def behave(stream: ServerStream, received: Received) -> None:
        await read_body(stream, received)
        status, headers, body = authority.respond(received.method.decode(), received.target.decode(), received.body)
        fields = tuple((name.encode(), value.encode()) for name, value in headers.items())
        await answer(status, body, fields)(stream, received)

    upstream = FakeUpstream(behaviour=behave)
    await nursery.start(upstream.run, network, Address("10.0.0.1", 80))
    return AcmeSetup(context, tmp_path / "state", authority, upstream, behave, nursery)


async def until(condition: Callable[[], object], most: float = 60.0) -> None:
    with trio.fail_after(most):
        while not condition():  # noqa: ASYNC110 - it looks at the state that operators see
            await trio.sleep(0.05)

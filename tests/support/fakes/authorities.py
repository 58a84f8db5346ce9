"""Sources of a CA: one that does not change, and a Vault that accepts only what its API documentation says."""

from __future__ import annotations

import json
from collections.abc import Callable, Hashable
from datetime import UTC, datetime
from typing import Any

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import NameOID

from meshd.certs.x509.ca_keys import CaMaterial, usage
from meshd.net.http.abc import ServerStream
from tests.support.builders.pki import DAY, TestCa, make_ca, to_pem
from tests.support.fakes.backends import Received, answer, read_body
from tests.support.system.http import Handler


@attrs.frozen
class StaticSource:
    """A ``Source`` that does not change."""

    material: CaMaterial
    kind: str = "files"
    origin: str = "--ca-cert, --ca-key, --ca-chain"
    distributes_root: bool = False

    def stamp(self) -> Hashable:
        return None

    def read(self) -> CaMaterial:
        return self.material


SIGN = {
    "csr", "common_name", "alt_names", "uri_sans", "ttl", "format", "max_path_length", "exclude_cn_from_sans",
    "use_csr_values", "organization", "country", "not_before_duration",
}  # fmt: skip
"""Parameters of ``root/sign-intermediate``, some of them."""


@attrs.define(eq=False)
class FakeVault:
    """One PKI engine at ``pki``, and its methods of authentication."""

    now: Callable[[], float]
    ca: TestCa = attrs.field(factory=lambda: make_ca("company", not_after=4e9))
    sealed: bool = False
    tokens: set[str] = attrs.field(factory=lambda: {"hvs.given"})
    renewed: int = 0
    behind: list[int] = attrs.field(factory=list)
    """The errors after the next login: this server does not know the new token yet."""
    signed: list[dict[str, Any]] = attrs.field(factory=list)

    async def behave(self, stream: ServerStream, received: Received) -> None:
        """As ``FakeUpstream`` wants it."""
        await read_body(stream, received)
        status, content = self.answer(
            received.method.decode(), received.target.decode(), received.headers, received.body
        )
        await answer(status, json.dumps(content).encode())(stream, received)

    def answer(self, method: str, path: str, headers: Any, body: bytes) -> tuple[int, dict[str, Any]]:
        if self.sealed:
            return 503, {"errors": ["Vault is sealed"]}
        if method not in ("POST", "PUT") or headers.get(b"x-vault-request") != b"true":
            return 405, {"errors": ["unsupported operation"]}
        content = json.loads(body)
        match path.removeprefix("/v1/").split("/"):
            case ["auth", mount, "login"]:
                return self.login(mount, content)
        if "hvs.new" in self.tokens and self.behind:
            return self.behind.pop(), {"errors": ["required index state not present"]}
        if (headers.get(b"x-vault-token") or b"").decode() not in self.tokens:
            return 403, {"errors": ["permission denied"]}
        match path:
            case "/v1/auth/token/renew-self":
                self.renewed += 1
                return 200, {"data": None, "auth": {"client_token": "hvs.given", "lease_duration": 172800}}
            case "/v1/pki/root/sign-intermediate":
                return self.sign(content)
        return 404, {"errors": ["no handler for route"]}

    def login(self, mount: str, content: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        proofs = {
            "approle": {"role_id": "mesh", "secret_id": "s3cret"},
            "kubernetes": {"role": "mesh", "jwt": "s3cret"},
        }
        if content != proofs.get(mount):
            return 400, {"errors": [f"invalid role or secret ID for {mount}"]}
        self.tokens.add("hvs.new")
        return 200, {"auth": {"client_token": "hvs.new", "lease_duration": 1200, "renewable": True}, "data": None}

    def sign(self, content: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        if not content.keys() <= SIGN or "csr" not in content or not content.get("common_name"):
            return 400, {"errors": ["unknown or missing parameter"]}
        request = x509.load_pem_x509_csr(content["csr"].encode())
        assert request.is_signature_valid
        life = min(float(content["ttl"].removesuffix("s")), 30 * DAY)
        now = self.now()
        if now - float(content["not_before_duration"][:-1]) < self.ca.certificate.not_valid_before_utc.timestamp():
            return 400, {"errors": ["notBefore before signer's notBefore"]}
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, content["common_name"])])
        builder = x509.CertificateBuilder().subject_name(name).issuer_name(self.ca.certificate.subject)
        made = (
            builder.public_key(request.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(
                datetime.fromtimestamp(now - float(content["not_before_duration"].removesuffix("s")), UTC)
            )
            .not_valid_after(datetime.fromtimestamp(now + life, UTC))
            .add_extension(x509.BasicConstraints(ca=True, path_length=content.get("max_path_length")), critical=True)
            .add_extension(usage(signs=True), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(request.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.ca.key.public_key()), critical=False)
            .sign(self.ca.key, hashes.SHA256())
        )
        self.signed.append(content)
        root = to_pem(self.ca.certificate)
        data = {
            "certificate": to_pem(made),
            "issuing_ca": root,
            "ca_chain": [to_pem(made), root],
            "expiration": int(now + life),
        }
        return 200, {"lease_id": "", "renewable": False, "data": data, "auth": None}


class VaultHandler(Handler):
    """Serves the ``FakeVault`` in the attribute ``vault`` of its server."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        self.reply(200, b"ok")

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        headers = {name.lower().encode(): value.encode() for name, value in self.headers.items()}
        status, answer = self.server.vault.answer("POST", self.path, headers, body)
        self.reply(status, json.dumps(answer).encode())

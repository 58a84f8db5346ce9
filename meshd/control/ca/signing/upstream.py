"""An intermediate certificate authority that an upstream service, such as Vault's PKI, signs and renews.

The external service signs a short-lived intermediate, which signs the mesh's certificates. The intermediate's key is
created here and never sent. The intermediate is stored in the state directory, so that control planes that share the
directory use the same one, and continue while the service is not available. The intermediate is replaced after half
of its lifetime. If the service rejects the request, the error is logged and the request is repeated. Source: SPIRE's
upstream authorities.

Source for Vault: its API documentation of the PKI secrets engine (``root/sign-intermediate``), of the authentication
methods AppRole, Kubernetes and TLS certificates, and of tokens.
"""

from __future__ import annotations

import contextlib
import enum
import json
import logging
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import ClassVar, NoReturn, Protocol, TypeVar
from urllib.parse import quote

import attrs
import trio

from meshd.certs.authority import CertificateAuthority
from meshd.certs.renewal import Freshness, Rotation
from meshd.certs.tls.contexts import Credential
from meshd.certs.x509.ca_keys import CaMaterial, backdate
from meshd.certs.x509.crypto import make_key_and_request
from meshd.certs.x509.parser import KeyAndRequest
from meshd.control.ca.authority import check_handshake
from meshd.control.ca.signing.vault import VaultSettings
from meshd.control.state.files import load_or_set_aside
from meshd.disk import bounded, files
from meshd.errors import ConfigError, IdentityError, MeshdError
from meshd.net import clock_jumps
from meshd.net.backoff import Backoff
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.json import decode_json
from meshd.net.clients.service import TEMPORARY_STATUSES, Limits, Service, ServiceError, Trust, UntrustedServerError
from meshd.net.log_limit import ProblemLog
from meshd.protocol.snapshot.codec import read_json
from meshd.text import NotText, read_text
from meshd.units import HOURS, MINUTES

log = logging.getLogger(__name__)

FILE = "upstream-ca.json"
CHECK_INTERVAL = 30.0
"""Seconds between two checks whether an operator has requested a new intermediate."""
MAX_RETRY_DELAY = 600.0
"""The longest pause between two attempts in seconds. The present intermediate is valid for days."""
MIN_LIFETIME_SHARE = 0.9
"""An intermediate with less than this share of the requested lifetime is reported."""

MIN_TOKEN_RENEWAL_INTERVAL, MAX_TOKEN_RENEWAL_INTERVAL = 1 * MINUTES, 24 * HOURS
"""The time between two renewals of a token."""
VAULT_RETRY_STATUSES = TEMPORARY_STATUSES | {412, 500}
"""After a login, a server that does not know the new token yet responds with 412 ("Vault Eventual Consistency"). During
a change of the active server, the others respond with 500."""
LIMITS = Limits(answer=10.0, tries=8, pauses=Backoff(first=0.5, maximum=2.0))
"""Servers usually know a new token within a second. After a timeout, there is time for another address."""
PROBE_LIMITS = Limits(connect=3.0, answer=3.0, total=3.0, tries=1)
"""`meshd check` waits for the result."""
BACKDATES = (30 * MINUTES, 5 * MINUTES, 30.0, 1.0)
"""Vault refuses a certificate that begins before its issuer. For a young issuer, these shorter times are tried. With 0,
Vault would use its default of 30 seconds."""

T = TypeVar("T")


class IntermediateSigner(Protocol):
    """A service that signs intermediates."""

    @property
    def kind(self) -> str:
        """The name of the service in one word."""
        ...

    @property
    def origin(self) -> str:
        """The address of the service."""
        ...

    async def sign(self, csr_pem: str, trust_domain: str, ttl: float) -> tuple[str, str]:
        """Get an intermediate.

        Returns:
            Its certificate, and the certificates above it up to a root (PEM, in any order).

        Raises:
            ServiceError: the service does not sign.
            ConfigError: the credential for the service cannot be read.
        """
        ...


@attrs.frozen
class UpstreamCa:
    """A ``Source``: the latest intermediate."""

    state: Path
    kind: str
    origin: str
    distributes_root: bool = False

    def stamp(self) -> tuple[int, ...]:
        return files.stamp(self._path)

    def read(self) -> CaMaterial:
        try:
            return read_json(files.read(self._path) or b"", CaMaterial)
        except ConfigError as error:
            raise IdentityError(
                f"the file {self._path} contains no valid intermediate: remove it, and the control plane gets a new one"
            ) from error

    def keep(self, material: CaMaterial) -> None:
        """Sign with this intermediate from now on.

        Raises:
            OSError: it cannot be written.
        """
        # An unreadable file may have the only copy of a key.
        load_or_set_aside(self._path, CaMaterial)
        files.write(self._path, json.dumps(attrs.asdict(material)).encode())
        files.remove(self._request_file)

    def request_renewal(self) -> None:
        """Request a new intermediate as soon as a control plane runs.

        Raises:
            OSError: this cannot be written.
        """
        files.write(self._request_file, b"")

    @property
    def renewal_requested(self) -> bool:
        """Whether an operator has requested a new intermediate."""
        return self._request_file.exists()

    @property
    def _request_file(self) -> Path:
        return self.state / f"{FILE}.renew"

    @property
    def _path(self) -> Path:
        return self.state / FILE


@attrs.define(eq=False)
class Renewal:
    """Renews the intermediate in time."""

    _signer: IntermediateSigner
    _state: Path
    _trust_domain: str
    _wall_clock: Callable[[], float]
    _rng: Random
    _ttl: float
    error: Exception | None = attrs.field(default=None, init=False)
    """Why the last renewal has failed, if it has."""
    _rotation: Rotation = attrs.field(default=Rotation(max_retry_delay=MAX_RETRY_DELAY), init=False)
    _pending_key: KeyAndRequest | None = attrs.field(default=None, init=False)
    _cached_validity: tuple[tuple[int, ...], tuple[float, float]] = attrs.field(default=((), (0.0, 0.0)), init=False)

    @property
    def problem(self) -> str:
        return str(self.error or "")

    @property
    def _source(self) -> UpstreamCa:
        return UpstreamCa(self._state, self._signer.kind, self._signer.origin)

    async def begin(self) -> None:
        """Wait until there is a valid intermediate.

        Raises:
            ConfigError: the service rejects the request, and a retry would not help.
        """
        failures = 0
        while True:
            with contextlib.suppress(IdentityError):
                if self._validity()[1] > self._wall_clock():
                    return
            try:
                await self._obtain()
            except ServiceError as error:
                if not error.temporary:
                    raise ConfigError(str(error)) from error
                failures += 1
                self._log_failure(error, logging.WARNING)
                await trio.sleep(self._rotation.retry_after(failures, 0, self._rng.random()))

    async def run(self) -> None:
        """Renew the intermediate after half of its lifetime, until cancelled.

        Another control plane may have done it already.
        """
        failures, jitter = 0, self._rng.uniform(-1, 1)
        while True:
            # A damaged or missing file counts as an expired intermediate.
            begins = ends = wait = 0.0
            try:
                with contextlib.suppress(IdentityError):
                    begins, ends = self._validity()
                    wait = self._rotation.sleep(self._rotation.renew_at(begins, ends, jitter), self._wall_clock())
                if wait and not self._source.renewal_requested:
                    self.error = None
                    await clock_jumps.sleep(min(wait, CHECK_INTERVAL))
                    continue
                await self._obtain()
                failures, jitter = 0, self._rng.uniform(-1, 1)
                await trio.sleep(self._rotation.min_interval)
            except (MeshdError, OSError) as error:
                failures += 1
                now = self._wall_clock()
                late = self._rotation.freshness(begins, ends, now) in (Freshness.ALARM, Freshness.EXPIRED)
                self._log_failure(error, logging.ERROR if late else logging.WARNING)
                await clock_jumps.sleep(self._rotation.retry_after(failures, ends - now, self._rng.random()))

    async def retry(self) -> None:
        """Repeat a failed renewal now, so that ``problem`` is up to date."""
        if self.error:
            try:
                await self._obtain()
            except (MeshdError, OSError) as error:
                self._log_failure(error, logging.WARNING)

    async def _obtain(self) -> None:
        key_and_request = self._pending_key = self._pending_key or make_key_and_request()
        certificate, chain = await self._signer.sign(key_and_request.csr_pem, self._trust_domain, self._ttl)
        material = CaMaterial(certificate, key_and_request.key_pem, chain)
        try:
            # The stored intermediate is the only one with which the control plane can start again.
            check_handshake(self._load(material), self._wall_clock)
        except IdentityError as error:
            raise ConfigError(f"the new intermediate cannot be used: {error}", origin=self._signer.origin) from error
        self._source.keep(material)
        self._pending_key = None
        self.error = None
        log.info("a new intermediate certificate was signed", extra={"by": self._signer.origin})
        left = self._validity()[1] - self._wall_clock()
        if left < MIN_LIFETIME_SHARE * self._ttl:
            log.warning(
                "the intermediate certificate is valid for %.1f hours instead of %.1f: raise max_lease_ttl of the PKI engine,"
                " or replace its issuer if that expires then",
                left / HOURS,
                self._ttl / HOURS,
            )

    def _load(self, material: CaMaterial) -> CertificateAuthority:
        return CertificateAuthority(material, self._trust_domain, self._wall_clock)

    def _validity(self) -> tuple[float, float]:
        """Return when the validity of the present intermediate begins and ends."""
        stamp = self._source.stamp()
        if not stamp or stamp != self._cached_validity[0]:
            facts = self._load(self._source.read()).summary
            self._cached_validity = stamp, (facts.not_before, facts.not_after)
        return self._cached_validity[1]

    def _log_failure(self, error: Exception, level: int) -> None:
        # Log each new problem once, not each attempt.
        if str(error) != self.problem:
            log.log(
                level,
                "no new intermediate certificate was signed; the control plane retries",
                extra={"error": str(error)},
            )
        self.error = error


class CredentialError(ConfigError):
    """The credential for Vault cannot be read, or lacks a right."""


class CredentialFileError(CredentialError):
    """The file with the credential is unreadable or empty, so Vault has not seen it."""


class VaultFault(enum.Enum):
    """The causes of a failure at Vault that need different fixes."""

    SEALED = enum.auto()
    NO_RESPONSE = enum.auto()
    UNTRUSTED = enum.auto()
    LOGIN = enum.auto()
    CREDENTIAL_FILE = enum.auto()
    UNAVAILABLE = enum.auto()
    OTHER = enum.auto()


def vault_fault(error: Exception) -> VaultFault:
    """The cause of an error. Vault has no error codes, so some causes can be seen only in the text of its response."""
    if isinstance(error, UntrustedServerError):
        return VaultFault.UNTRUSTED
    if isinstance(error, CredentialFileError):
        return VaultFault.CREDENTIAL_FILE
    if not isinstance(error, ServiceError):
        return VaultFault.LOGIN if isinstance(error, CredentialError) else VaultFault.OTHER
    if b"sealed" in error.body:
        return VaultFault.SEALED
    if error.status in (401, 403) or any(
        each in error.body for each in (b"permission", b"credential", b"invalid role")
    ):
        return VaultFault.LOGIN
    if error.status in (429, 502, 503, 504):
        return VaultFault.UNAVAILABLE
    return VaultFault.NO_RESPONSE if error.temporary and not error.status else VaultFault.OTHER


@attrs.frozen
class _SignedCertificate:
    certificate: str
    issuing_ca: str = ""
    ca_chain: tuple[str, ...] = ()


@attrs.frozen
class _SignResponse:
    data: _SignedCertificate


@attrs.frozen
class _Auth:
    client_token: str = attrs.field(repr=False)
    lease_duration: int = 0


@attrs.frozen
class _LoginResponse:
    auth: _Auth


@attrs.frozen
class _CapabilitiesResponse:
    capabilities: tuple[str, ...]


@attrs.frozen(eq=False, repr=False)
class Vault:
    """Vault's PKI as an ``IntermediateSigner``."""

    kind: ClassVar[str] = "vault"

    _settings: VaultSettings
    _context: ClientContext

    @property
    def origin(self) -> str:
        return self._settings.origin

    async def sign(self, csr_pem: str, trust_domain: str, ttl: float) -> tuple[str, str]:
        body = {
            "csr": csr_pem,
            "common_name": f"meshd {trust_domain}",
            # The common name is not a host name, and Vault would add it as one.
            "exclude_cn_from_sans": True,
            "uri_sans": f"spiffe://{trust_domain}",
            "max_path_length": 0,
            "ttl": f"{ttl:.0f}s",
        }
        backdates = [backdate(ttl), *(each for each in BACKDATES if each < backdate(ttl))]
        with contextlib.closing(self._client()) as client:
            token = await self._token(client)
            while True:
                body["not_before_duration"] = f"{backdates.pop(0):.0f}s"
                try:
                    signed = (await self._post(client, _SignResponse, self._sign_path, body, token)).data
                except ServiceError as error:
                    if not backdates or b"notBefore" not in error.body:
                        raise
                else:
                    # Since Vault 1.11 the chain includes the new certificate. Without a chain, its issuer is a root.
                    return signed.certificate, "\n".join((*signed.ca_chain, signed.issuing_ca))

    async def probe(self) -> MeshdError | None:
        """Return why Vault would not sign now; None if no reason is visible.

        There is no login, because each one may use up a secret ID and leaves a token in Vault.
        """
        mount = self._mount
        try:
            with contextlib.closing(self._client(PROBE_LIMITS)) as client:
                token = await self._token(client) if self._settings.login.method == "token" else ""
                issuer = f"{mount}/json" if "/issuer/" in mount else f"{mount}/cert/ca"
                await client.request("GET", issuer, headers=[("x-vault-token", token)] if token else [])
                if token:
                    body = {"paths": [self._sign_path]}
                    rights = await self._post(client, _CapabilitiesResponse, "sys/capabilities-self", body, token)
                    if {"root", "update"}.isdisjoint(rights.capabilities):
                        return CredentialError(
                            f"the token for Vault at {self._settings.url} has no permission for {self._sign_path}"
                        )
        except ServiceError as error:
            # A policy or a proxy may allow only the request for a signature.
            only_probe = error.status in (403, 405) and b"invalid token" not in error.body
            return None if only_probe else error
        except ConfigError as error:
            return error
        return None

    @property
    def _mount(self) -> str:
        return quote(self._settings.mount.strip("/"))

    @property
    def _sign_path(self) -> str:
        mount = self._mount
        return f"{mount}/sign-intermediate" if "/issuer/" in mount else f"{mount}/root/sign-intermediate"

    async def run(self) -> NoReturn:
        """Renew a configured token. With the other methods, each login gives a new token."""
        problems = ProblemLog(log, "the Vault token cannot be renewed")
        while True:
            pause = MAX_TOKEN_RENEWAL_INTERVAL
            if self._settings.login.method == "token":
                try:
                    with contextlib.closing(self._client()) as client:
                        token = await self._token(client)
                        response = await self._post(client, _LoginResponse, "auth/token/renew-self", {}, token)
                    pause = response.auth.lease_duration / 2
                    problems.set("")
                except (ServiceError, ConfigError) as error:
                    # Vault rejects the renewal of a non-renewable token with the status 400. Such a token may be valid
                    # forever.
                    problems.set("" if isinstance(error, ServiceError) and error.status == 400 else error)
                    # The token may expire soon, so a server that does not respond is asked again early.
                    temporary = isinstance(error, ServiceError) and error.temporary
                    pause = MIN_TOKEN_RENEWAL_INTERVAL if temporary else 10 * MINUTES
            await clock_jumps.sleep(min(max(pause, MIN_TOKEN_RENEWAL_INTERVAL), MAX_TOKEN_RENEWAL_INTERVAL))

    def _client(self, limits: Limits = LIMITS) -> ServiceClient:
        settings, login = self._settings, self._settings.login
        credential = None
        if login.certificate is not None and login.key is not None:
            credential = Credential(_read_credential(login.certificate), _read_credential(login.key))
        namespace = (("x-vault-namespace", settings.namespace),) if settings.namespace else ()
        # Vault agents require this header as a protection against forged requests.
        headers = (("x-vault-request", "true"), *namespace)
        trust = Trust(settings.roots, credential=credential)
        url = f"{settings.url.rstrip('/')}/v1/"
        return ServiceClient(
            Service(f"Vault at {settings.url}", url, headers, trust, limits, VAULT_RETRY_STATUSES, external=True),
            self._context,
        )

    async def _token(self, client: ServiceClient) -> str:
        login = self._settings.login
        secret = _read_credential(login.secret).strip() if login.secret is not None else login.token
        match login.method:
            case "approle":
                proof = {"role_id": login.role, "secret_id": secret}
            case "kubernetes":
                proof = {"role": login.role, "jwt": secret}
            case "cert":
                proof = {"name": login.role} if login.role else {}
            case _:
                return secret
        path = f"auth/{quote(login.mount or login.method)}/login"
        return (await self._post(client, _LoginResponse, path, proof)).auth.client_token

    async def _post(self, client: ServiceClient, kind: type[T], path: str, body: object, token: str = "") -> T:
        headers = [("content-type", "application/json"), *([("x-vault-token", token)] if token else [])]
        # A repeated signature does no harm, and the response to the first request may have been lost.
        response = await client.request("POST", path, headers=headers, body=json.dumps(body).encode(), repeatable=True)
        try:
            return decode_json(response.body, kind)
        except ConfigError as error:
            raise ServiceError(
                f"Vault at {self._settings.url}",
                f"sent an unexpected response: {error}",
                hint="check that the URL is the address of a Vault server",
                status=response.status,
            ) from error


def _read_credential(path: Path) -> str:
    try:
        text = read_text(bounded.read_setting(path))
    except (OSError, NotText) as error:
        raise CredentialFileError(f"the credential file {path} for Vault cannot be read: {error}") from error
    if not text.strip():
        raise CredentialFileError(f"the credential file {path} for Vault is empty")
    return text

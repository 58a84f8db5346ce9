"""Issues certificates: decides whether a caller may have one, signs it and records it.

The control plane's own certificate also comes from this module.

The order is important. The control plane authenticates the caller, checks the request, marks the join token as used,
signs the certificate, writes the audit log, and only then sends the response. A rejected request does not use up a
token.
"""

from __future__ import annotations

import hmac
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import NamedTuple

import attrs
import trio

from meshd.caches import put_or_reset
from meshd.certs.authority import IssuedChain, Subject
from meshd.certs.renewal import Rotation
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.ca_keys import check_request, request_pin
from meshd.certs.x509.crypto import (
    check_signed_text,
    load_certificates,
    load_der,
    pin_of,
    spki,
    summarize,
    to_der,
    verify_path,
)
from meshd.certs.x509.roots import der, split_pem
from meshd.control.api.handshakes import RepeatedFailures
from meshd.control.api.requests import Caller, Refusal, ServiceAccount, is_loopback_ip
from meshd.control.audit import AuditLog, AuditWriteError
from meshd.control.ca.acceptance import certificate_refusal
from meshd.control.ca.authority import Authority
from meshd.control.ca.bans import NODE
from meshd.control.ca.last_keys import MAX_REMOVALS, LastKey, LastKeys
from meshd.control.ca.serials import machine_prefix, prefix_of
from meshd.control.ca.tokens import TokenStore
from meshd.control.replicas.agreement import SingleControlPlane
from meshd.control.state.files import UnreadableState
from meshd.errors import ConfigError, IdentityError, LinkFault
from meshd.net import clock_jumps
from meshd.net.token_bucket import Buckets, Rate
from meshd.protocol.messages import intercepts
from meshd.protocol.messages.proxy import CONTROL_PATH, CertificateRequest, CertificateResponse, is_name
from meshd.protocol.messages.returns import ReturnProof, signed_text

log = logging.getLogger(__name__)


DEFAULT_NAMESPACE = "default"
DEFAULT_ACCOUNT = "default"
MAX_RECORDED_USES = 50_000
"""Above this number, the audit log gets some lines twice."""
UNREADABLE_KEYS = "the keys of joined machines cannot be read; see `meshd check`"
KEY_USE_TIMEOUT = 1.0
"""Seconds that a registration waits for the shared state. The next one tries again."""


AccountTokenReview = Callable[[str], Awaitable[ServiceAccount]]
"""Finds the service account of a token in the configured clusters. Raises IdentityError if no cluster accepts it, and
Refusal if a cluster does not respond."""


@attrs.frozen
class IssueRates:
    """Rate limits for certificate requests."""

    per_caller: Rate = Rate(5.0, 1000.0)
    """By registered proxy, by identity, or by peer address for first certificates. All proxies of a machine, or behind
    a NAT, may start at once."""
    failures: Rate = Rate(1.0, 20.0)
    """Rejected requests by peer address. Source: SPIRE's attestation limit of 1/s per address."""


class _Authentication(NamedTuple):
    identity: SpiffeId
    proof: str
    serial_prefix: str = ""
    old_key: str = ""
    """The pin of the key that the new one replaces."""
    replaced_key: str = ""
    """The key of the record, if it is not ``old_key`` because the request is repeated."""


def audit_certificate(audit: AuditLog, identity: str, issued: IssuedChain, *, by: str, node: str, peer: str) -> None:
    """Record a new certificate. ``by``: the proof of the identity. Raises AuditWriteError."""
    summary = issued.summary
    audit.write(
        "certificate_issued",
        identity=identity,
        serial=summary.serial,
        not_after=summary.not_after,
        key=summary.pin,
        by=by,
        node=node,
        peer=peer,
    )


class Issuer:
    """Decides about the certificate requests of proxies and node agents."""

    def __init__(
        self,
        authority: Authority,
        tokens: TokenStore,
        audit: AuditLog,
        *,
        local_secret: str = "",
        rates: IssueRates = IssueRates(),
    ) -> None:
        """``local_secret``: the credential in the local descriptor, "" if there is none."""
        self._authority = authority
        self._tokens = tokens
        self._audit = audit
        self._local_secret = local_secret
        self._requests = Buckets(rates.per_caller)
        self._failures = Buckets(rates.failures)
        self._recorded: dict[tuple[str, str], None] = {}
        """The serial numbers that the audit log has, each with a node."""
        self.last_keys = LastKeys(authority.state, authority.wall_clock)
        self._recorded_keys: dict[tuple[str, str], None] = {}
        """The same for ``last_keys``."""
        self.issued = 0
        self.refused = 0
        self.locked_out = RepeatedFailures()
        """The proxies without a valid certificate that cannot get one. They can send no other request."""

    def is_local(self, caller: Caller) -> bool:
        """Whether the caller is the control plane's own user.

        The caller sent the local credential from this machine, or used the owner's Unix socket.
        """
        return caller.is_owner or (
            bool(self._local_secret)
            and is_loopback_ip(caller.peer.host)
            and hmac.compare_digest(caller.bearer.encode(), self._local_secret.encode())
        )

    def issue(self, caller: Caller, request: CertificateRequest, now: float) -> CertificateResponse:
        """Decide, sign and record.

        Args:
            caller: The sender.
            request: The certificate request.
            now: trio's clock.

        Raises:
            Refusal: the error response.
        """
        self._check_rate(caller, now)
        by = "certificate" if caller.spiffe and not caller.bearer else "token"
        if caller.return_proof:
            by = "expired certificate"
        try:
            authentication = self._authenticate(caller, request)
            spiffe, by, prefix = authentication.identity, authentication.proof, authentication.serial_prefix
            node = spiffe.node or caller.node
            self._authority.bans.check(str(spiffe), node=node, serial=prefix)
            ttl = intercepts.CERTIFICATE_TTL if intercepts.is_intercept_serial(prefix) else float(request.ttl)
            issued = self._authority.issue(request.csr, str(spiffe), ttl, serial_prefix=prefix)
            audit_certificate(self._audit, str(spiffe), issued, by=by, node=node, peer=str(caller.peer))
            # A ban of a node reads the affected certificates from the audit log. Until the log has this certificate, no
            # ban may be missed.
            self._authority.bans.check(str(spiffe), node=node, serial=prefix)
        except IdentityError as error:
            raise self._refuse(caller, by, error, now) from error
        self._record_key(caller, authentication, issued)
        self.issued += 1
        put_or_reset(self._recorded, (issued.summary.serial, node), None, MAX_RECORDED_USES)
        self.locked_out.forget(_name_of(caller))
        bundle = self._authority.bundle
        return CertificateResponse(
            issued.chain_pem,
            bundle.pem,
            bundle.trust_domain,
            str(spiffe),
            bundle.revocations,
            bundle.foreign,
            bundle.banned,
            bundle.unconfirmed,
            bundle.extra,
        )

    def _record_key(self, caller: Caller, authentication: _Authentication, issued: IssuedChain) -> None:
        identity, node = str(authentication.identity), authentication.identity.node or caller.node
        # All others get their next certificate from their cluster, their machine's agent, or their operator.
        has_other_proof = authentication.serial_prefix or caller.account is not None or self.is_local(caller)
        record = None
        if caller.may_return and is_name(node) and not has_other_proof:
            record = LastKey(identity, node, issued.summary.pin, issued.summary.not_after, authentication.old_key)
            # Until a proxy registers, its service is the one that `meshd join` takes by default.
            record = attrs.evolve(record, service=record.service_account)
        self.last_keys.replace(identity, node, authentication.replaced_key or authentication.old_key, record)

    async def record_key_use(self, caller: Caller, service: str) -> None:
        """Give the last key of a registered proxy its name and service, so that bans and `meshd forget` find it."""
        if (use := (caller.serial, caller.node)) in self._recorded_keys or not caller.chain:
            return
        used = LastKey(str(caller.spiffe), caller.node, _key_of(caller), caller.certificate_expiry, service=service)

        def change_records() -> None:
            if change := self.last_keys.plan_registration(used):
                change()

        with trio.move_on_after(KEY_USE_TIMEOUT), suppress(OSError, ConfigError, AuditWriteError):
            # Most proxies have no record, and need not wait for the other control planes.
            if self.last_keys.plan_registration(used):
                await self._authority.agreement.settle(change_records)
            put_or_reset(self._recorded_keys, use, None, MAX_RECORDED_USES)

    def find_keys(self, matches: Callable[[LastKey], bool]) -> list[LastKey]:
        """Return these records of ``last_keys``. Raises AuditWriteError."""
        try:
            return list(filter(matches, self.last_keys.all()))
        except UnreadableState as error:
            raise AuditWriteError(UNREADABLE_KEYS) from error

    async def forget_keys(self, matches: Callable[[LastKey], bool]) -> list[LastKey]:
        """Remove these records at all control planes, and return them. Raises AuditWriteError."""

        def remove() -> list[LastKey]:
            records = self.find_keys(matches)[:MAX_REMOVALS]
            try:
                for record in records:
                    self.last_keys.remove(record)
            except OSError as error:
                raise AuditWriteError(f"the key of a joined machine cannot be removed: {error.strerror}") from error
            return records

        removed: list[LastKey] = []
        while self.find_keys(matches):
            removed += await self._authority.agreement.settle(remove)
        return removed

    async def redeem_early(self, caller: Caller, request: CertificateRequest, now: float) -> None:
        """Mark a join token as used in a thread, so that ``issue`` need not wait for a flush. Raises AuditWriteError."""
        agreement = self._authority.agreement
        has_token = caller.bearer and caller.account is None and not self.is_local(caller)
        # In a shared state, the mark and the certificate are one transaction.
        if not has_token or not isinstance(agreement, SingleControlPlane):
            return
        if not (self._requests.wait_for(caller.key, now) or self._failures.wait_for(caller.peer.host, now)):
            # ``issue`` finds the same error, and records it.
            with suppress(IdentityError):
                await agreement.settle(lambda: self._redeem(caller, request), only_files=True)

    def record_use(self, caller: Caller) -> None:
        """Record the certificate of a registered proxy, so that a ban of its name finds it.

        `meshd join` and node agents request certificates under the name of the machine.
        """
        if (key := (caller.serial, caller.node)) in self._recorded:
            return
        # The next registration tries again. A full disk is no reason to withhold the configuration.
        with suppress(AuditWriteError):
            self._audit.write(
                "certificate_used",
                identity=str(caller.spiffe),
                serial=caller.serial,
                not_after=caller.certificate_expiry,
                node=caller.node,
                peer=str(caller.peer),
            )
            put_or_reset(self._recorded, key, None, MAX_RECORDED_USES)

    async def confirm_account(self, caller: Caller, review: AccountTokenReview, now: float) -> Caller:
        """Return the caller with the service account that a cluster confirms for its token.

        Raises:
            Refusal: the token is invalid, the cluster does not respond, or this caller has failed too often.
        """
        if wait := self._failures.wait_for(caller.peer.host, now):
            raise Refusal(429, "too_many_requests", "too many certificate requests failed", retry_after=wait)
        try:
            return attrs.evolve(caller, account=await review(caller.bearer))
        except IdentityError as error:
            raise self._refuse(caller, "service account", error, now) from error

    def _check_rate(self, caller: Caller, now: float) -> None:
        wait = self._requests.take(caller.key, now) or self._failures.wait_for(caller.peer.host, now)
        if wait:
            self.locked_out.repeat(_name_of(caller), now)
            raise Refusal(429, "too_many_requests", "too many certificate requests", retry_after=wait)

    def _authenticate(self, caller: Caller, request: CertificateRequest) -> _Authentication:
        domain = self._authority.trust_domain
        if caller.intercepting and caller.account is not None:
            spiffe = SpiffeId.of_service_account(domain, caller.account.namespace, caller.account.name)
            check_request(request.csr, str(spiffe))
            return _Authentication(spiffe, f"operator {caller.intercepting}", intercepts.serial_prefix(caller.node))
        if self.is_local(caller):
            spiffe = SpiffeId.of_service_account(
                domain, request.namespace or DEFAULT_NAMESPACE, request.service_account or DEFAULT_ACCOUNT
            )
            check_request(request.csr, str(spiffe))
            return _Authentication(spiffe, "local")
        if caller.account is not None:
            account = caller.account
            _check_identity(request, account.namespace, account.name, "service account's token")
            spiffe = SpiffeId.of_service_account(domain, account.namespace, account.name)
            check_request(request.csr, str(spiffe))
            return _Authentication(
                spiffe, f"pod {account.namespace}/{account.pod}" if account.pod else "service account"
            )
        if caller.bearer:
            return self._redeem(caller, request)
        if caller.return_proof:
            return self._admit_return(caller, request)
        if caller.spiffe is None:
            message = "the request has neither a client certificate nor a join token"
            raise IdentityError(message).with_link_fault(LinkFault.NO_CREDENTIAL)
        _check_identity(request, caller.spiffe.namespace, caller.spiffe.service_account, "client certificate")
        return _Authentication(caller.spiffe, "certificate", prefix_of(caller.serial), _key_of(caller))

    def _admit_return(self, caller: Caller, request: CertificateRequest) -> _Authentication:
        """Accept an expired certificate if its key is the latest one of a machine, and nothing else is wrong with it."""
        proof = ReturnProof.decode(caller.return_proof)
        chain = [load_der(der(each)) for each in split_pem(proof.chain_pem)]
        root = verify_path(chain, load_certificates(self._authority.bundle.pem))
        check_signed_text(chain[0], signed_text(request.csr), proof.signature)
        expired = summarize(chain[0])
        spiffe = SpiffeId.parse(expired.spiffe_id)
        _check_identity(request, spiffe.namespace, spiffe.service_account, "expired certificate")
        try:
            record = self.last_keys.admit(str(spiffe), expired.pin, request_pin(request.csr))
        except UnreadableState as error:
            # After this error, a proxy tries again.
            raise AuditWriteError(UNREADABLE_KEYS) from error
        # A ban of the recorded name applies, whatever name the caller has now.
        owner = attrs.evolve(
            caller,
            spiffe=spiffe,
            node=record.name,
            serial=expired.serial,
            chain=tuple(map(to_der, (*chain, root))),
            certificate_expiry=math.inf,
        )
        if refusal := certificate_refusal(self._authority, owner):
            raise IdentityError(refusal.message).with_link_fault(refusal.link_fault)
        return _Authentication(spiffe, f"expired certificate {expired.serial}", "", expired.pin, record.key)

    def _redeem(self, caller: Caller, request: CertificateRequest) -> _Authentication:
        if caller.bearer.startswith("local."):
            raise IdentityError(
                "the local credential is wrong, or was not sent from this machine. "
                "The control plane may have been restarted: restart the proxy"
            )
        token = self._tokens.check(caller.bearer, node=caller.node)
        if token.for_machine and (request.namespace or request.service_account):
            raise IdentityError(
                f"the join token is for the agent of the machine {token.node!r}: create a token for a proxy with "
                "--service-account"
            )
        _check_identity(request, token.namespace, token.service_account, "join token")
        spiffe = SpiffeId.parse(f"spiffe://{self._authority.trust_domain}/{token.identity}")
        check_request(request.csr, str(spiffe))
        self._tokens.redeem(caller.bearer, request_pin(request.csr), node=caller.node)
        return _Authentication(spiffe, f"token {token.id}", machine_prefix(token.machine))

    def _refuse(self, caller: Caller, by: str, error: IdentityError, now: float) -> Refusal:
        self.refused += 1
        self._failures.take(caller.peer.host, now)
        identity, peer = str(caller.spiffe or ""), str(caller.peer)
        self._audit.write("certificate_refused", identity=identity, by=by, node=caller.node, peer=peer, why=str(error))
        if caller.spiffe is None and not self._is_banned(caller.node):
            self.locked_out.count(_name_of(caller), str(error), now)
        if caller.spiffe is None and not caller.bearer:
            hint = (
                "create a join token with `meshd token create`, and pass it to the proxy with --token or --token-file"
            )
            return Refusal(401, "no_credential", str(error), hint=hint)
        return Refusal(403, "identity_refused", str(error))

    def _is_banned(self, node: str) -> bool:
        return any(ban.key == (NODE, node) for ban in self._authority.bans.all)


def _key_of(caller: Caller) -> str:
    return pin_of(spki(load_der(caller.chain[0]))) if caller.chain else ""


def _name_of(caller: Caller) -> str:
    return f"{caller.node} at {caller.peer.host}" if is_name(caller.node) else caller.peer.host


def _check_identity(request: CertificateRequest, namespace: str, service_account: str, proof: str) -> None:
    """Check that the requested identity is the identity of the proof.

    A wrong flag must cause an error, not be ignored.
    """
    for flag, requested, proven in (
        ("--namespace", request.namespace, namespace),
        ("--service-account", request.service_account, service_account),
    ):
        if requested and requested != proven:
            raise IdentityError(f"the {proof} is for {namespace}/{service_account}, but {flag} is {requested!r}")


@attrs.define
class ControlIdentity:
    """The control plane's own certificate, renewed while the process runs. An ``IdentitySource``.

    The creator must start ``run``.
    """

    _authority: Authority
    _wall_clock: Callable[[], float]
    _rng: Random
    _dns: tuple[str, ...] = ("localhost",)
    _ips: tuple[str, ...] = ("127.0.0.1", "::1")
    # Only an operator can replace an expired CA, so more frequent attempts would not help.
    _rotation: Rotation = Rotation(max_expired_delay=Rotation().max_retry_delay)
    _ttl: float = 0.0
    current: Identity | None = attrs.field(default=None, init=False)

    def renew(self) -> None:
        """Issue a new certificate now. This is also necessary when the trusted roots have changed.

        Raises:
            IdentityError: the CA cannot sign any more.
        """
        spiffe_id = f"spiffe://{self._authority.trust_domain}{CONTROL_PATH}"
        self.current = self._authority.make_identity(Subject(spiffe_id, self._dns, self._ips), self._ttl)
        log.info(
            "the control plane has renewed its own certificate",
            extra={"identity": spiffe_id, "serial": self.current.serial},
        )

    async def run(self) -> None:
        """Renew the certificate after half of its lifetime, until cancelled.

        If the CA has expired, log an error and continue.
        """
        failures = 0
        if self.current is None:
            self.renew()
        due = self._renewal_time()
        while True:
            wait = self._rotation.sleep(due, self._wall_clock(), self.current.not_before if self.current else 0.0)
            if wait:
                await clock_jumps.sleep(wait)
                continue
            try:
                self.renew()
                failures, due = 0, self._renewal_time()
            except IdentityError as error:
                failures += 1
                log.error("the control plane cannot renew its own certificate", extra={"error": str(error)})  # noqa: TRY400 - no bug of ours
                remaining = (self.current.not_after if self.current else 0.0) - self._wall_clock()
                await clock_jumps.sleep(self._rotation.retry_after(failures, remaining, self._rng.uniform(0, 1)))

    def _renewal_time(self) -> float:
        if self.current is None:
            return 0.0
        return self._rotation.next_after(
            self.current.not_before, self.current.not_after, self._wall_clock(), self._rng.uniform(-1, 1)
        )

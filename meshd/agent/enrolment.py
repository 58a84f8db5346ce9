"""Gets the first certificate from the control plane with a join token, and renews it.

The private key is created here (``certs/x509/keygen.py``) and never sent. The first connection
authenticates the control plane with the configured roots, or with a pin of its root; without them there is no
connection. Every new certificate is checked before its use: it must belong to our key, have a chain to the roots in
the response, contain the expected identity, and be valid now. Then it is stored, and replaces the old one by one
assignment. Connections with the old certificate stay open.

A join token works once. So after the expiry, such a machine proves itself with its last key (``returns.py``).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial

import attrs
import trio

from meshd.agent.client import (
    EXPECTED_ERRORS,
    REJOIN_ACTIVITY,
    BootstrapTrust,
    Channel,
    ControlClient,
    ControlError,
    ControlPlaneFailover,
    ControlPlaneRequest,
    Reply,
    Unreachable,
    bearer_headers,
    requested_delay,
)
from meshd.certs.renewal import Freshness
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity, utc_text
from meshd.certs.x509.keygen import Keys
from meshd.certs.x509.parser import CertificateSummary, KeyAndRequest, read_certificate
from meshd.certs.x509.roots import TrustBundle, check_pin_format, der, pinned_roots, split_pem
from meshd.disk import bounded
from meshd.errors import (
    ConfigError,
    ConnectionLost,
    DeadlineExceeded,
    IdentityError,
    LinkFault,
    MeshdError,
    ProtocolError,
    StartError,
    TlsAlert,
    link_fault_of,
)
from meshd.net import clock_jumps
from meshd.net.address import Address
from meshd.protocol.messages.proxy import BundleResponse, CertificateRequest, CertificateResponse, read, write
from meshd.protocol.messages.returns import MAY_RETURN_HEADER, PROOF_HEADER, ReturnProof, signed_text

log = logging.getLogger(__name__)


NO_TRUST = "the control plane cannot be authenticated: use --trust-bundle FILE or --ca-hash sha256:…"
JOIN_TOKEN_PREFIX = "meshd1."  # noqa: S105 - no secret
BUNDLE_REQUEST = ControlPlaneRequest(b"GET", "/v1/bundle")
MAX_SHORT_BACKDATE = 3 * 60.0
"""Seconds by which the validity of a short certificate can begin before its issue."""
REPLACEMENT_TIMEOUT = 20.0
"""Seconds to replace a certificate whose root was removed. Afterwards the proxy drops the root without a replacement."""


GetToken = Callable[[Channel], Awaitable[str]]
"""Gets a token for the next certificate, over a channel to the control plane. Raises as ``Channel.request``."""


class Enrolment:
    """Gets certificates. Created by ``Agent``."""

    def __init__(
        self,
        control: ControlClient,
        save: Callable[[Identity], None],
        prove: GetToken | None = None,
        *,
        on_trust_changed: Callable[[], None] = lambda: None,
    ) -> None:
        """Prepare without sending anything.

        Args:
            control: Has the expected identity and the trusted roots, and receives the identity.
            save: Stores a new identity.
            prove: Gets a token if there is no valid certificate; by default the configured one is used.
            on_trust_changed: Called when the bans, the revocation lists or the trusted roots have changed.
        """
        self._control = control
        self._config = control.config
        self._deps = control.deps
        self._holder = control.holder
        self._save = save
        self._prove = prove
        self._on_trust_changed = on_trust_changed
        self._trust: BootstrapTrust | None = None
        # A key whose certificate request has no response yet is used again, because a token is valid for one key.
        self._pending_key: KeyAndRequest | None = None
        self._expired: Sequence[Identity] = self._config.expired_identities
        self._obtained = False
        self.bundle_version = ""
        self.problem = ""
        """Why the present certificate has not been renewed; "" if no renewal has failed."""
        self.fault: LinkFault | None = None
        self._logged_freshness: Freshness | None = None
        # The serial number of a certificate whose root was removed, and an event that starts a renewal at once.
        self._rootless_serial = ""
        self._renew_now = trio.Event()
        self._ttl = 0

    def set_ttl(self, seconds: int) -> None:
        """Request this lifetime, or with 0 the default. A certificate with another one is replaced at once."""
        identity = self._holder.current
        if seconds == self._ttl:
            return
        self._ttl = seconds
        # After a restart, the stored certificate already has it. The CA dates a certificate back.
        excess = 0.0 if identity is None else identity.not_after - identity.not_before - seconds
        if not 0 <= excess <= max(MAX_SHORT_BACKDATE, seconds / 10):
            self._renew_now.set()

    def channel_trust(self) -> BootstrapTrust | None:
        """Return how the channel for certificates authenticates the control plane.

        None: there is a valid identity, whose roots are used.
        """
        return None if self._has_valid_identity() else self._trust

    @property
    def token(self) -> str:
        """The configured join token, or the one of a control plane on this machine; "" if there is none."""
        return self._renewed_token() or self._config.token or self._deps.find_token()

    @property
    def can_return(self) -> bool:
        """Whether an expired certificate is stored, which the control plane may replace."""
        return bool(self._expired)

    def _has_lasting_proof(self) -> bool:
        """Whether there is a credential that works more than once, such as the token of a pod."""
        return self._prove is not None or not (self.token or JOIN_TOKEN_PREFIX).startswith(JOIN_TOKEN_PREFIX)

    def _renewed_token(self) -> str:
        """The present content of the token file; "" without a file, or if it cannot be read now."""
        if self._config.token_file is None:
            return ""
        try:
            return bounded.read_setting(self._config.token_file).decode().strip()
        except (OSError, ValueError) as error:
            log.warning(
                "the token file cannot be read, so the token from the start is used",
                extra={"file": str(self._config.token_file), "reason": str(error)},
            )
            return ""

    async def _get_token(self, channel: Channel) -> str:
        return self.token if self._prove is None else await self._prove(channel)

    def _has_valid_identity(self) -> bool:
        identity = self._holder.current
        if identity is None or identity.serial == self._rootless_serial:
            return False
        return identity.not_before <= self._deps.wall_clock() < identity.not_after

    async def _establish_trust(self, keys: Keys) -> BootstrapTrust:
        """Find out how to authenticate the control plane without a valid identity.

        Raises:
            IdentityError: neither roots nor a pin are configured, or the control plane does not match them.
            Unreachable, ControlError: as ``Channel.request``.
        """
        identity, now = self._holder.current, self._deps.wall_clock()
        if identity is None:
            return await self._configured_trust(keys)
        # An invalid certificate proves nothing, but its roots are still trusted.
        roots = identity.bundle_pem
        if all(now < read_certificate(der(root)).not_before for root in split_pem(roots)):
            # The control plane gives a root from the future an earlier start, and keeps its key.
            pin = (await keys.describe(roots))[0].pin
            bundle = await self._fetch_unverified()
            roots = pinned_roots(bundle, await keys.describe(bundle.pem), pin).pem
        return BootstrapTrust(roots, SpiffeId.parse(identity.spiffe_id).trust_domain)

    async def _configured_trust(self, keys: Keys) -> BootstrapTrust:
        config = self._config
        pin = check_pin_format(config.ca_hash) if config.ca_hash else ""
        if config.trust_bundle:
            bundle = TrustBundle.of("", config.trust_bundle)
        elif pin:
            bundle = await self._fetch_unverified()
        else:
            raise IdentityError(NO_TRUST)
        if pin:
            bundle = pinned_roots(bundle, await keys.describe(bundle.pem), pin)
        return BootstrapTrust(bundle.pem)

    async def _fetch_unverified(self) -> TrustBundle:
        # This single request accepts any server. The response is compared with the pin.
        with closing(Channel(self._control, lambda: BootstrapTrust(""))) as channel:
            return _read_bundle(await channel.request(BUNDLE_REQUEST))

    async def no_token_error(self, subject: str, token_name: str, hint: str, ignored_reason: str) -> StartError:
        """The error of a proxy or machine that has nothing to join with. A wrong address is reported first."""
        ignored = f" (a stored certificate was ignored: {ignored_reason})" if ignored_reason else ""
        missing = f"has no certificate{ignored} and no {token_name}. {hint}"
        if problem := await self._find_contact_problem():
            return StartError(f"{problem}. This {subject} also {missing}")
        return StartError(f"cannot join the mesh at {self._control.failover}: this {subject} {missing}")

    async def _find_contact_problem(self) -> str:
        """Return why no control plane responds, with the solution; "" if one responds."""
        problem, failover = "", self._control.failover
        for _ in failover.addresses:
            address = failover.current
            try:
                await self._fetch_unverified()
            except (Unreachable, IdentityError) as error:
                problem = no_response_message(address, error)
                failover.leave(address)
            except ControlError:
                return ""
            else:
                return ""
        return problem

    async def join(self, channel: Channel) -> Identity:
        """Get the first certificate, with an expired one or with the token.

        Raises:
            StartError: the request is rejected, and a retry would not help.
            Unreachable: there is no valid response now.
        """
        config = self._config
        try:
            async with self._deps.key_maker.session() as keys:
                return await self._return_or_join(channel, keys, self._expired)
        except (ControlError, IdentityError) as error:
            if not _is_final(error):
                raise Unreachable(str(error)) from error
            raise StartError(f"cannot join the mesh at {config.control}: {error}") from error

    async def _return_or_join(self, channel: Channel, keys: Keys, expired: Sequence[Identity]) -> Identity:
        """Get a certificate without a valid one. Raises as ``_obtain``."""
        if not expired or self._has_lasting_proof():
            return await self._use_token(channel, keys)
        try:
            return await self._return(keys, expired)
        except (Unreachable, ControlError, IdentityError) as error:
            if not self.token:
                raise
            return_error = error
        # The token is usually the used one, but it may be new, and even for another mesh.
        try:
            return await self._use_token(channel, keys)
        except (ControlError, IdentityError) as error:
            if not _is_final(error):
                raise
            if not _is_final(return_error):
                raise return_error from return_error.__cause__
            message = f"{return_error}. The join token is refused too: {error}"
            raise IdentityError(message).with_link_fault(link_fault_of(return_error)) from None

    async def _use_token(self, channel: Channel, keys: Keys) -> Identity:
        if self._trust is None or self._holder.current is not None:
            self._trust = await self._establish_trust(keys)
        return await self._obtain(channel, keys, bearer=await self._get_token(channel))

    async def _return(self, keys: Keys, expired: Sequence[Identity]) -> Identity:
        """Use the first of these identities that the control plane accepts."""
        refusals: list[MeshdError] = []
        for identity in expired:
            trust_domain = SpiffeId.parse(identity.spiffe_id).trust_domain
            try:
                with closing(
                    Channel(self._control, partial(BootstrapTrust, identity.bundle_pem, trust_domain))
                ) as channel:
                    return await self._obtain(channel, keys, expired=identity)
            except (ControlError, IdentityError) as error:
                if not _is_final(error):
                    raise
                refusals.append(error)
        raise refusals[0]

    async def join_when_reachable(self, channel: Channel) -> None:
        """Join the mesh. If no control plane responds, wait for one.

        Raises:
            StartError: every control plane rejects the request.
        """
        contact, failover = self._control.contact, self._control.failover
        failures, refused = 0, set[Address]()
        while True:
            address = failover.current
            try:
                await self.join(channel)
            except Unreachable as error:
                failures += 1
                contact.failed("join", Unreachable(no_response_message(address, error)), failures)
                await trio.sleep(contact.pause(error, failures))
            except StartError:
                # Only control planes that share the state know the token.
                refused.add(address)
                if refused >= set(failover.addresses):
                    raise
                failover.leave(address)
            else:
                contact.worked("join", REJOIN_ACTIVITY)
                if refused:
                    failover.fail_back()
                return

    async def rejoin(self) -> None:
        """Join again with the configured values. If this fails, the present identity stays.

        A stored identity that has never worked since the start may belong to another mesh.
        """
        try:
            async with self._deps.key_maker.session() as keys:
                trust = await self._configured_trust(keys)
                with closing(Channel(self._control, lambda: trust)) as channel:
                    await self._obtain(channel, keys, bearer=await self._get_token(channel), replace=True)
        except EXPECTED_ERRORS as error:
            self._control.contact.failed(REJOIN_ACTIVITY, error, 1)
        else:
            self._control.contact.worked(REJOIN_ACTIVITY)

    async def follow(self, address: Address, trust_domain: str) -> bool:
        """Join again at a control plane that has a new trust domain. Return whether the identity now belongs to it.

        The present roots authenticate it, because the configured ones may have been removed from the mesh.
        """
        identity = self._holder.current
        if identity is not None and SpiffeId.parse(identity.spiffe_id).trust_domain == trust_domain:
            return True
        if identity is None or identity.lent_by or not (token := self.token):
            return False
        trust = BootstrapTrust(identity.bundle_pem, trust_domain)
        try:
            async with self._deps.key_maker.session() as keys:
                with closing(Channel(self._control, lambda: trust, ControlPlaneFailover((address,)))) as channel:
                    await self._obtain(channel, keys, bearer=token, replace=True)
        except EXPECTED_ERRORS as error:
            self._control.contact.failed(REJOIN_ACTIVITY, error, 1)
            return False
        self._control.contact.worked(REJOIN_ACTIVITY)
        return True

    async def _obtain(
        self,
        channel: Channel,
        keys: Keys,
        *,
        bearer: str = "",
        expired: Identity | None = None,
        replace: bool = False,
        is_renewal: bool = False,
    ) -> Identity:
        """Get a certificate for a new key, check it, store it and use it.

        Args:
            channel: An authenticated channel to the control plane.
            keys: Creates the key and checks the response.
            bearer: A token, or "" to use the present certificate.
            expired: An identity whose key signs the request, instead of both.
            replace: Whether the new identity may differ from the present one.
            is_renewal: Whether the present roots and bans stay, because polls keep them current.

        Raises:
            Unreachable: there is no valid response.
            ControlError: the request was rejected.
            IdentityError: the certificate cannot be used. The present identity stays.
        """
        key = self._pending_key or await keys.make()
        self._pending_key = key
        reply = await channel.request(await self._certificate_request(key, keys, bearer, expired))
        if expired is None:
            # There was a response, so the next request uses a new key, even if this response is invalid.
            self._pending_key = None
        try:
            response = read(CertificateResponse, reply.body, limit=self._config.limits.max_message, lenient=True)
        except ConfigError as error:
            raise IdentityError(f"the control plane's response contains no valid certificate: {error}") from error
        bundle = _bundle_of(response)
        certificate = await keys.accept(key.key_pem, response.chain, bundle.pem)
        self._check_certificate(certificate, response.trust_domain)
        identity = certificate.identity(response.chain, key.key_pem)
        present = self._holder.current
        if (
            present is not None
            and self._has_valid_identity()
            and not replace
            and present.spiffe_id != identity.spiffe_id
        ):
            raise IdentityError(
                f"the new certificate is for {identity.spiffe_id}, but this proxy is {present.spiffe_id}"
            )
        if is_renewal and present is not None and bundle.roots[0] in present.bundle_pem:
            # Only a poll proves that a bundle is not older than ours.
            identity = with_trust_of(identity, present)
        else:
            identity = _with_bundle(identity, self._accept_bundle(bundle))
        self._replace_identity(identity)
        self._pending_key = None
        self._obtained, self.problem, self.fault = True, "", None
        log.info(
            "certificate obtained",
            extra={
                "identity": identity.spiffe_id,
                "serial": identity.serial,
                "not_after": utc_text(identity.not_after),
            },
        )
        return identity

    async def _certificate_request(
        self, key: KeyAndRequest, keys: Keys, bearer: str, expired: Identity | None
    ) -> ControlPlaneRequest:
        config = self._config
        request = CertificateRequest(
            key.csr_pem,
            ttl=self._ttl or config.certificate_ttl,
            namespace=config.namespace,
            service_account=config.service_account,
        )
        headers = bearer_headers(bearer)
        if not self._has_lasting_proof():
            headers += ((MAY_RETURN_HEADER, b"1"),)
        if expired is not None:
            proof = ReturnProof(expired.chain_pem, await keys.sign(expired.key_pem, signed_text(key.csr_pem)))
            headers += ((PROOF_HEADER, proof.encode()),)
        return ControlPlaneRequest(b"POST", "/v1/certificates", write(request), headers)

    def _check_certificate(self, certificate: CertificateSummary, trust_domain: str) -> None:
        config = self._config
        spiffe = SpiffeId.parse(certificate.spiffe_id)
        if spiffe.trust_domain != trust_domain:
            raise IdentityError(
                f"the certificate belongs to the trust domain {spiffe.trust_domain}, but its mesh has {trust_domain}"
            )
        for field, expected, actual in (
            ("namespace", config.namespace, spiffe.namespace),
            ("service account", config.service_account, spiffe.service_account),
        ):
            if expected and expected != actual:
                raise IdentityError(
                    f"the certificate is for {field} {actual!r}, but this proxy is configured with {expected!r}"
                )
        freshness = config.rotation.freshness(certificate.not_before, certificate.not_after, self._deps.wall_clock())
        if freshness in (Freshness.EXPIRED, Freshness.NOT_YET):
            raise IdentityError(
                "the certificate is not valid at this time: compare the clocks of this host and the control plane"
            ).with_link_fault(LinkFault.NOT_YET_VALID)

    async def refresh_bundle(self, channel: Channel, version: str) -> None:
        """Get the roots that the control plane trusts now, if its version has changed.

        Raises:
            Unreachable, ControlError: as ``Channel.request``.
            IdentityError: the roots cannot be used. The present roots stay.
        """
        identity = self._holder.current
        if identity is None or (version == self.bundle_version and not self._control.origin.is_unconfirmed):
            return
        reply = await channel.request(BUNDLE_REQUEST)
        if reply.headers.get(b"etag") not in (None, f'"{version}"'.encode()):
            # The request may have reached another control plane, which has older bans. The next poll decides.
            return
        bundle = _read_bundle(reply)
        domain = SpiffeId.parse(identity.spiffe_id).trust_domain
        if bundle.trust_domain != domain:
            raise IdentityError(
                f"the new roots belong to the trust domain {bundle.trust_domain}, but this proxy to {domain}"
            )
        async with self._deps.key_maker.session() as keys:
            try:
                await keys.accept(identity.key_pem, identity.chain_pem, bundle.pem)
            except IdentityError:
                present = set(split_pem(identity.bundle_pem))
                if present.isdisjoint(bundle.roots) or present <= set(bundle.roots):
                    raise
                # The operator has removed the root of our own certificate, perhaps because its key was stolen.
                if not identity.lent_by and await self._replace_rootless(channel, keys, identity):
                    return
        # A renewal may have finished in the meantime.
        identity = self._holder.current or identity
        bundle = self._accept_bundle(bundle)
        updated = _with_bundle(identity, bundle)
        if updated != identity:
            self._replace_identity(updated)
            log.info(
                "the trusted roots or the revocation lists have changed",
                extra={
                    "roots": len(bundle.roots),
                    "lists": bundle.revocations.count("-----BEGIN X509 CRL-----"),
                    "other_domains": bundle.foreign.count("# spiffe://"),
                    "banned": len(bundle.banned.splitlines()),
                },
            )

    def _accept_bundle(self, bundle: TrustBundle) -> TrustBundle:
        """Remember the version of a bundle, and return the part to use."""
        present, origin = self._holder.current, self._control.origin
        if bundle.is_confirmed or present is None:
            accepted = bundle
            origin.take_extra_roots(bundle.extra)
        else:
            accepted = bundle.without_unconfirmed(present.bundle_pem, present.foreign_pem, origin.extra_roots)
        # With another version, a control plane without a store would send the same bundle after each poll.
        self.bundle_version, origin.is_unconfirmed = bundle.version, accepted != bundle
        return accepted

    async def _replace_rootless(self, channel: Channel, keys: Keys, identity: Identity) -> bool:
        """Replace a certificate whose root was removed. Return whether this has succeeded.

        Only the open connection of ``channel`` can do this without a token: a new one would be rejected.
        """
        with trio.move_on_after(REPLACEMENT_TIMEOUT):
            while True:
                try:
                    await self._obtain(channel, keys)
                except ControlError as error:
                    if error.final:
                        break
                    await trio.sleep(max(error.retry_after, 1.0))
                except (Unreachable, IdentityError):
                    break
                else:
                    return True
        log.error("the root of this certificate was removed, so only a join token can replace the certificate")
        self._rootless_serial = identity.serial
        self._renew_now.set()
        return False

    def adopt(self, identity: Identity) -> None:
        """Use a stored identity."""
        self._holder.current = identity
        roots = TrustBundle.of(SpiffeId.parse(identity.spiffe_id).trust_domain, identity.bundle_pem)
        self.bundle_version = attrs.evolve(
            roots, revocations=identity.crl_pem, foreign=identity.foreign_pem, banned=identity.banned
        ).version

    def adopt_expired(self, identity: Identity) -> None:
        """Let ``join`` try a stored identity that has expired, before all others."""
        log.info("the stored certificate has expired, so a new one is requested")
        self._expired = (identity, *(each for each in self._expired if each.serial != identity.serial))

    def _replace_identity(self, identity: Identity) -> None:
        before = self._holder.current
        self._holder.current = identity
        self._save(identity)
        if before is not None and trust_of(before) != trust_of(identity):
            self._on_trust_changed()

    async def run(self, channel: Channel) -> None:
        """Renew the certificate after half of its lifetime, until cancelled.

        Errors are logged, and the request is repeated.
        """
        rotation, rng = self._config.rotation, self._deps.rng
        renew_at, failures = self._renewal_time(), 0
        while True:
            identity = self._holder.current
            wait = rotation.sleep(renew_at, self._deps.wall_clock(), identity.not_before if identity else 0.0)
            if wait > 0 and not self._renew_now.is_set():
                # A correction of the clock may have ended the need for a renewal.
                failures, self.problem, self.fault = 0, "", None
                with clock_jumps.move_on_after(wait):
                    await self._renew_now.wait()
                continue
            try:
                await self._renew(channel)
                renew_at, failures, self._renew_now = self._renewal_time(), 0, trio.Event()
            except (Unreachable, ControlError, IdentityError) as error:
                failures += 1
                remaining = self._log_failure(error, failures)
                pause = rotation.retry_after(failures, remaining, rng.random())
                await clock_jumps.sleep(max(pause, requested_delay(error)))

    async def _renew(self, channel: Channel) -> None:
        async with self._deps.key_maker.session() as keys:
            if self._has_valid_identity():
                await self._obtain(channel, keys, is_renewal=True)
                return
            identity, address = self._holder.current, self._control.failover.current
            # One that is not valid yet comes from a time when the clocks were wrong, and is replaced in the same way.
            expired = [identity] if identity is not None and identity.serial != self._rootless_serial else []
            try:
                await self._return_or_join(channel, keys, expired)
            except (ControlError, IdentityError):
                # Only the control planes that share the state know the last key.
                self._control.failover.leave(address)
                raise

    def _renewal_time(self) -> float:
        identity, rotation = self._holder.current, self._config.rotation
        if identity is None:
            return 0.0
        draw = self._deps.rng.uniform(-1, 1)
        if self._obtained:
            return rotation.next_after(identity.not_before, identity.not_after, self._deps.wall_clock(), draw)
        return rotation.renew_at(identity.not_before, identity.not_after, draw)

    def _log_failure(self, error: Exception, failures: int) -> float:
        """Log a failed renewal, with a level for its urgency. Return the remaining seconds."""
        identity = self._holder.current
        if identity is None:
            return 0.0
        now = self._deps.wall_clock()
        freshness = self._config.rotation.freshness(identity.not_before, identity.not_after, now)
        # Log each new problem and each higher urgency once, not each attempt.
        if freshness != self._logged_freshness or str(error) != self.problem or failures == 1:
            urgent = freshness in (Freshness.ALARM, Freshness.EXPIRED, Freshness.NOT_YET)
            log.log(
                logging.ERROR if urgent else logging.WARNING,
                "the certificate has expired and cannot be renewed"
                if freshness is Freshness.EXPIRED
                else "renewal failed",
                extra={
                    "error": str(error),
                    "failures": failures,
                    "seconds_left": max(0, int(identity.not_after - now)),
                },
            )
        self._logged_freshness, self.problem = freshness, str(error)
        self.fault = link_fault_of(error)
        return 0.0 if freshness is Freshness.NOT_YET else identity.not_after - now


def _is_final(error: MeshdError) -> bool:
    """Whether the same request would be refused again."""
    return isinstance(error, IdentityError) or (isinstance(error, ControlError) and error.final)


def trust_of(identity: Identity) -> tuple[str, ...]:
    """Return everything that decides whether a peer is accepted."""
    return identity.bundle_pem, identity.foreign_pem, identity.crl_pem, identity.banned


def with_trust_of(identity: Identity, other: Identity) -> Identity:
    """Return an identity with the roots, revocation lists and bans of another one."""
    return attrs.evolve(
        identity, bundle_pem=other.bundle_pem, crl_pem=other.crl_pem, foreign_pem=other.foreign_pem, banned=other.banned
    )


def _with_bundle(identity: Identity, bundle: TrustBundle) -> Identity:
    return attrs.evolve(
        identity, bundle_pem=bundle.pem, crl_pem=bundle.revocations, foreign_pem=bundle.foreign, banned=bundle.banned
    )


def _read_bundle(reply: Reply) -> TrustBundle:
    try:
        response = read(BundleResponse, reply.body, limit=512 * 1024, lenient=True)
    except ConfigError as error:
        raise IdentityError(f"the control plane's response is not a valid trust bundle: {error}") from error
    return _bundle_of(response)


def _bundle_of(response: BundleResponse | CertificateResponse) -> TrustBundle:
    """Return the roots in a response, with the revocation lists and bans.

    Raises:
        IdentityError: they cannot be read.
    """
    if response.revocations:
        # Only few meshes have revocation lists.
        from meshd.certs.x509.crl import read_lists

        read_lists(response.revocations)
    if response.foreign or response.banned:
        from meshd.certs.spiffe.federation import read_banned, read_federated_roots

        read_federated_roots(response.foreign)
        read_banned(response.banned)
    return attrs.evolve(
        TrustBundle.of(response.trust_domain, response.bundle),
        revocations=response.revocations,
        foreign=response.foreign,
        banned=response.banned,
        extra=response.unconfirmed or response.extra,
        is_confirmed=response.unconfirmed is None,
    )


def no_response_message(address: Address, error: Exception) -> str:
    """Say that no control plane responds at an address, and how to correct this."""
    match error.__cause__:
        case ControlError():
            # It has responded, and the request can be repeated.
            return str(error)
        case ProtocolError():
            return f"{error}; give the address of a control plane, whose port is 15012 unless `meshd control --listen` changes it"
        case trio.TooSlowError() | TlsAlert():
            reason = str(error)
        case ConnectionLost() | DeadlineExceeded() as cause:
            reason = f"no control plane responds at {address}: {cause}"
        case _:
            reason = f"no control plane responds at {address}: {error}"
    return f"{reason}; check the address, that the control plane is running there, and that no firewall blocks the connection"

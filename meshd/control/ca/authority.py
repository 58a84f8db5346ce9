"""The certificate authority of the mesh in the control plane: its signing certificate, the trusted roots, the revocation lists, and the control plane's own certificate.

The signing CA comes from a ``Source`` (``control/ca/signing/``): the state directory, files of the user, or a service.
The CA may change while the control plane runs. A new CA below the same root signs immediately. A new CA below another
root signs when every proxy trusts that root, unless the operator forces the change.

If a new revocation list cannot be used, the last valid one stays in force, and the log contains the reason. Source:
Istio's ``pilot/pkg/bootstrap/istio_ca.go``.
"""

from __future__ import annotations

import contextlib
import json
import logging
from collections.abc import Callable, Hashable, Mapping
from pathlib import Path
from typing import Final

import attrs
from cryptography import x509

from meshd.certs.authority import CertificateAuthority, IssuedChain, Lifetimes, Subject, verify_mtls_handshake
from meshd.certs.spiffe.federation import FederatedTrust
from meshd.certs.spiffe.svid import Identity, utc_text
from meshd.certs.x509.ca_keys import CaMaterial
from meshd.certs.x509.crl import ListExpiry, expiry_of_lists, list_blocks, read_lists
from meshd.certs.x509.crypto import describe, load_certificates, make_key_and_request
from meshd.certs.x509.roots import TrustBundle, der
from meshd.control.audit import latest_expiry
from meshd.control.ca.bans import Bans
from meshd.control.ca.new_root import ExistingMesh, check_new_ca
from meshd.control.ca.signing.roots import OwnCa, Roots, root_id, valid_roots
from meshd.control.ca.signing.source import Source
from meshd.control.replicas.agreement import Agreement, SingleControlPlane
from meshd.control.state.files import load_state, read_state
from meshd.control.state.names import AUDIT_LOG, BANS_DIRECTORY, SIGNING_ROOT
from meshd.disk import bounded, files
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.messages.proxy import CONTROL_PATH, MAX_PEM_SIZE
from meshd.reloader import Reloader, classify_pem
from meshd.text import NotText, read_text

log = logging.getLogger(__name__)

PREVIOUS_CA: Final = "previous-ca.json"
"""The file with the intermediate CA that signs while proxies get a new root, within the state directory."""
ROTATE_COMMANDS: Final = "`meshd ca rotate prepare` and `meshd ca rotate activate --force`"
FUTURE_ROOT_HINT: Final = f"if the clock is right, {ROTATE_COMMANDS} create a new root; then restart all proxies, and rejoin the other machines"


@attrs.define(eq=False)
class RevocationLists:
    """The file with the revocation lists. It is optional unless the operator configured it."""

    path: Path
    wall_clock: Callable[[], float]
    needed: bool = False
    problem: str = attrs.field(default="", init=False)
    _warned: bool = attrs.field(default=False, init=False)
    expiry: ListExpiry = attrs.field(default=ListExpiry(), init=False)
    on_change: Callable[[], None] = attrs.field(default=lambda: None, init=False)
    _reloader: Reloader[str] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._reloader = Reloader((str(self.path),), classify_pem, uses_file_times=True)

    @property
    def _text(self) -> str:
        return self._reloader.active or ""

    def changed(self) -> bool:
        """Whether the file has changed since it was read last, or could not be read."""
        return self._reloader.has_changed()

    @property
    def overdue(self) -> str:
        """The file and the time if a list is overdue, otherwise ""."""
        due = self.expiry.expires_at
        return f"{self.path}: its renewal was due at {utc_text(due)}" if self.wall_clock() > due else ""

    @property
    def expiring(self) -> str:
        """The same for a list that will soon be overdue."""
        state = self.expiry.describe(self.wall_clock())
        return f"{self.path}: it {state}" if state and not self.overdue else ""

    def warn_if_overdue(self) -> None:
        """Log one warning when a list is overdue."""
        if self.overdue and not self._warned:
            log.warning(
                "a revocation list is overdue for renewal; it stays in use",
                extra={"file": str(self.path), "due": utc_text(self.expiry.expires_at)},
            )
            self._warned = True

    def open(self, ca: CertificateAuthority) -> None:
        """Read the file for the first time.

        Raises:
            OSError: the file is required and cannot be read.
            IdentityError: its content cannot be used.
        """
        try:
            self._reload(lambda: self._read(ca) if self.needed or read_state(self.path, bool) else "")
        except IdentityError as error:
            raise IdentityError(f"{self.path}: {error}") from error

    def read(self, ca: CertificateAuthority) -> str:
        """Return the lists in force, PEM; "" if there are none."""
        if not self.changed():
            return self._text
        # The file may be missing or incomplete for a moment while it is replaced.
        try:
            self._reload(lambda: self._read(ca))
        except (OSError, IdentityError) as error:
            previous, self.problem = self.problem, f"{self.path}: {error}"
            if self.problem == previous:
                return self._text
            log.error(  # noqa: TRY400 - no bug of ours
                "the revocation lists cannot be used; the last valid ones stay in use",
                extra={"file": str(self.path), "error": str(error)},
            )
        return self._text

    def follow_signer(self) -> None:
        """Let ``read`` try a rejected file again, because it may belong to the CA that signs from now on."""
        if self.problem:
            self._reloader.invalidate()

    def follow_removal(self, roots: str) -> None:
        """Accept an empty file if these trusted roots (PEM) have issued none of the lists, as after a root rotation."""
        if self.needed or not self._text or files.stamp(self.path)[1:2] != (0,):
            return
        issuers = {x509.load_pem_x509_crl(each.encode("ascii")).issuer for each in list_blocks(self._text)}
        if issuers.isdisjoint(each.subject for each in load_certificates(roots)):
            self._reloader.active, self.expiry = None, ListExpiry()
            self.on_change()
            self._reloader.invalidate()
            self._reload(lambda: "")

    def _read(self, ca: CertificateAuthority) -> str:
        try:
            text = "\n".join([*list_blocks(read_text(bounded.read_setting(self.path))), ""])
        except NotText as error:
            raise IdentityError("the file is not text: expected PEM") from error
        if len(text) > MAX_PEM_SIZE:
            raise IdentityError(
                f"the file has {len(text)} characters; the limit is {MAX_PEM_SIZE}, because every proxy receives it"
            )
        ca.check_lists(text)
        return text

    def _reload(self, read: Callable[[], str]) -> None:
        text = self._reloader.poll(self.wall_clock(), read)
        self.problem = ""
        if text is None:
            return
        lists = read_lists(text) if text else ()
        self._reloader.active = text
        if not lists:
            return
        revoked = sum(len(each.serials) for each in lists)
        log.info(
            "the revocation lists were read", extra={"file": str(self.path), "lists": len(lists), "revoked": revoked}
        )
        self.expiry, self._warned = expiry_of_lists(lists), False
        self.on_change()
        self.warn_if_overdue()


class Authority:
    """Signs certificates, and has the list of trusted roots. Created by ``open_authority``."""

    def __init__(
        self,
        source: Source,
        make: Callable[[CaMaterial], CertificateAuthority],
        roots: Roots,
        wall_clock: Callable[[], float],
        *,
        lists: RevocationLists | None = None,
        agreement: Agreement | None = None,
        unwritten_bans: Callable[[], Mapping[str, bytes]] = dict,
    ) -> None:
        """Load the signing CA.

        Raises:
            ConfigError, IdentityError, OSError: the content of the source cannot be used.
        """
        self.source = source
        self._make = make
        self._lists = lists
        self.bans = Bans(roots.directory.parent / BANS_DIRECTORY, wall_clock, unwritten_bans)
        self._banned = self._bans_problem = ""
        self.agreement: Agreement = agreement or SingleControlPlane()
        """The agreement for changes of the state directory."""
        self.federated_trust = FederatedTrust()
        """The roots of other trust domains; see ``set_federated_trust``."""
        self.is_federation_known = self._is_federation_confirmed = False
        self._roots = roots
        self.wall_clock = wall_clock
        self._last_stamp: Hashable = source.stamp()
        self.signer = make(source.read())
        """The CA that signs now."""
        self.root = root_id(self.signer.bundle.roots[0])
        self.next_signer: CertificateAuthority | None = None
        """The CA that signs as soon as every proxy trusts its root."""
        self.problem = ""
        if lists is not None:
            lists.open(self.signer)
        self._resume_wait()
        self.trust_domain = self.signer.bundle.trust_domain
        self._store_root(self.signer)
        self.removed_roots: dict[bytes, float] = {}
        """When this process has stopped trusting a root (DER). Connections from before may still be open."""
        self.bundle: TrustBundle = self.signer.bundle
        """Every trusted root, the signing root first, and the revocation lists."""
        self.configured_roots: tuple[str, ...] = ()
        """The roots that are trusted also without a file in the state directory."""
        self._renew_trust()

    def _resume_wait(self) -> None:
        """Let the previous CA sign again, if an earlier process has waited for the proxies to trust the new root."""
        material = load_state(self.state / PREVIOUS_CA, CaMaterial)
        if material is not None and self._roots.last_expiry(self.root) is None and not self.source.distributes_root:
            # The previous CA may have expired, or be revoked.
            with contextlib.suppress(IdentityError):
                previous = self._make(material)
                if self._lists is not None and (revocations := self._lists.read(self.signer)):
                    previous.check_unrevoked(revocations)
                if (name := root_id(previous.bundle.roots[0])) != self.root and name in self._roots.remembered():
                    self._roots.remember_unused(self.signer.bundle.roots[0])
                    self.signer, self.root, self.next_signer = previous, name, self.signer
                    return
        files.remove(self.state / PREVIOUS_CA)

    @property
    def state(self) -> Path:
        """The state directory."""
        return self._roots.directory.parent

    @property
    def unsent(self) -> tuple[str, str]:
        """Why proxies do not get the newest revocation lists, and the newest bans; "" if they do."""
        return self._lists.problem if self._lists is not None else "", self._bans_problem

    @property
    def overdue(self) -> str:
        return self._lists.overdue if self._lists is not None else ""

    @property
    def expiring(self) -> str:
        return self._lists.expiring if self._lists is not None else ""

    def watch_lists(self, show: Callable[[dict[str, ListExpiry]], None]) -> None:
        """Call a function with the expiry of the revocation lists by their file, now and after each change."""
        if (lists := self._lists) is not None:
            lists.on_change = lambda: show({str(lists.path): lists.expiry})
            lists.on_change()

    def issue(
        self, csr_pem: str, spiffe_id: str, ttl: float = 0.0, *, dns: tuple[str, ...] = (), serial_prefix: str = ""
    ) -> IssuedChain:
        """Sign a certificate for an identity that the caller has authenticated, unless the identity is banned.

        Args, Raises: see ``CertificateAuthority.issue``. ``dns`` and ``serial_prefix``: see ``Subject``.
        """
        self.bans.check(spiffe_id)
        return self._issue(csr_pem, Subject(spiffe_id, dns, serial_prefix=serial_prefix), ttl)

    def _issue(self, csr_pem: str, subject: Subject, ttl: float) -> IssuedChain:
        issued = self.signer.issue(csr_pem, subject, ttl)
        self._roots.note(self.root, issued.summary.not_after)
        return attrs.evolve(issued, chain_pem=issued.chain_pem + self._cross_signed) if self._cross_signed else issued

    def make_identity(self, subject: Subject, ttl: float = 0.0) -> Identity:
        """Issue a certificate with a new key for this process."""
        key_and_request = make_key_and_request()
        issued = self._issue(key_and_request.csr_pem, subject, ttl)
        identity = issued.summary.identity(issued.chain_pem, key_and_request.key_pem, self.bundle.pem)
        return attrs.evolve(identity, crl_pem=self.bundle.revocations)

    @property
    def pin(self) -> str:
        """The value of ``--ca-hash`` for this mesh: the pin of the signing root."""
        return _root_pin(self.bundle)

    def set_federated_trust(self, others: FederatedTrust, *, is_saved: bool = False) -> bool:
        """Also trust these roots from now on. Return whether they differ from the previous ones.

        ``is_saved``: they come from an earlier process, and the store may have others by now.
        """
        before, self.federated_trust = self.federated_trust, others
        self.is_federation_known, self._is_federation_confirmed = True, not is_saved
        if others != before:
            self._renew_trust()
        elif not is_saved:
            self.bundle = attrs.evolve(self.bundle, is_confirmed=True)
        return others != before

    def check_complete(self) -> None:
        """Raise UnreadableState if the bundle may lack a ban or a root."""
        self._roots.files.check_complete()
        if self.bans.error is not None:
            raise self.bans.error

    def may_send_bundle(self) -> bool:
        """Whether proxies should take the bundle. Only a ban or revocation justifies one that may lack configured roots."""
        return self.is_federation_known or bool(self.bundle.banned or self.bundle.revocations)

    def changed(self) -> bool:
        """Return whether any file has changed since it was read last.

        Also log a warning about overdue revocation lists.
        """
        has_other_roots = self._roots.has_errors or self._roots.stamp() != self._roots_stamp
        return self.lists_changed() or self._source_changed() or has_other_roots

    def reload(self) -> bool:
        """Read the signing CA, the trusted roots and the revocation lists again.

        Return whether any of them has changed.

        Unusable files are skipped and logged.
        """
        has_new_signer, before = self._renew_signer(), self.bundle_version
        self._renew_trust()
        return has_new_signer or self.bundle_version != before

    def offer(self, ca: CertificateAuthority) -> bool:
        """Sign with another CA: immediately, or when every proxy trusts its root. Return whether this changes anything.

        Raises:
            OSError: its root cannot be stored.
        """
        if ca.signs_as(self.signer):
            self.next_signer = None
            files.remove(self.state / PREVIOUS_CA)
            return False
        if self.source.distributes_root or ca.bundle.roots[0] == self.signer.bundle.roots[0]:
            self._sign_with(ca)
        else:
            self._roots.remember_unused(ca.bundle.roots[0])
            # After a restart, the source has only the new key. A root can cross-sign it; an intermediate must be kept.
            cross_sign_root(self._roots, self.signer, ca.bundle.roots[0])
            if not self.signer.summary.self_signed:
                files.write(self.state / PREVIOUS_CA, json.dumps(attrs.asdict(self.signer.material)).encode())
            self.next_signer = ca
            log.info(
                "a CA with a new root will sign as soon as every proxy trusts that root",
                extra={"root": _root_pin(ca.bundle)},
            )
        return True

    def activate(self) -> None:
        """Sign with the CA in ``next_signer``, because every proxy trusts its root.

        Raises:
            OSError: the change cannot be stored.
        """
        if self.next_signer is not None:
            self._sign_with(self.next_signer)
            self._renew_trust()

    def lists_changed(self) -> bool:
        """Return whether a revocation list or a ban has changed since they were read last.

        Also log a warning about an overdue list.
        """
        if self._lists is not None:
            self._lists.warn_if_overdue()
        return self.bans.changed() or (self._lists is not None and self._lists.changed())

    def _source_changed(self) -> bool:
        return self.source.stamp() != self._last_stamp

    def _renew_signer(self) -> bool:
        if not self._source_changed():
            return False
        self._last_stamp = self.source.stamp()
        try:
            changed = self.offer(self._make(self.source.read()))
        except (ConfigError, IdentityError, OSError) as error:
            if isinstance(error, OSError):
                # Retry even if the source does not change: the cause may have been a full disk.
                self._last_stamp = None
            if str(error) != self.problem:
                log.error(  # noqa: TRY400 - no bug of ours
                    "the new signing CA cannot be used; the previous one continues to sign",
                    extra={"origin": self.source.origin, "error": str(error)},
                )
            self.problem = str(error)
            return False
        self.problem = ""
        return changed

    def _sign_with(self, ca: CertificateAuthority) -> None:
        root = ca.bundle.roots[0]
        if root_id(root) != self.root:
            cross_sign_root(self._roots, self.signer, root)
        self._store_root(ca)
        files.remove(self.state / PREVIOUS_CA)
        self.signer, self.root, self.next_signer = ca, root_id(root), None
        if self._lists is not None:
            self._lists.follow_signer()
        log.info(
            "the signing CA has changed", extra={"root": _root_pin(ca.bundle), "not_after": utc_text(ca.not_after)}
        )

    def _store_root(self, ca: CertificateAuthority) -> None:
        """Store the signing root for proxies that join, and for the CAs that follow."""
        for root in ca.bundle.roots:
            self._roots.remember(root)
        files.write_if_changed(self.state / SIGNING_ROOT, ca.bundle.roots[0].encode("ascii"))

    def _renew_trust(self) -> None:
        known = self.removed_roots | dict.fromkeys(map(der, self.bundle.roots), self.wall_clock())
        self.bundle, self._cross_signed = self._collect_roots()
        self.removed_roots = {root: known[root] for root in known.keys() - map(der, self.bundle.roots)}
        # The version is kept, because every waiting poll compares it.
        self.bundle_version = self.bundle.version

    def _collect_roots(self) -> tuple[TrustBundle, str]:
        """Collect the trusted roots, and the certificates that connect older roots to the signing root."""
        self._roots_stamp = self._roots.stamp()
        bundle = self.signer.bundle
        now = self.wall_clock()
        extra = [
            root for text in self.federated_trust.roots for root in valid_roots("a configured extra root", text, now)
        ]
        self.configured_roots = (*bundle.roots, *extra)
        usable = tuple(self._roots.usable())
        only_extra = "".join(root for root in extra if root not in (*bundle.roots, *usable))
        for root in (*extra, *usable):
            try:
                bundle = bundle.merge(TrustBundle.of(self.trust_domain, root))
            except IdentityError as error:
                log.warning("a trusted root is ignored", extra={"error": str(error)})
        cross_signed = self._roots.cross_signed(self.root, bundle.pem)
        if self._lists is not None and isinstance(self.source, OwnCa):
            self._lists.follow_removal(bundle.pem)
        revocations = self._lists.read(self.signer) if self._lists is not None else ""
        try:
            self._banned, self._bans_problem = self.bans.text(), ""
        except IdentityError as error:
            self._bans_problem = str(error)
            log.error("the latest bans cannot be sent to the proxies", extra={"error": str(error)})  # noqa: TRY400 - no bug of ours
        bundle = attrs.evolve(
            bundle,
            revocations=revocations,
            foreign=self.federated_trust.foreign,
            banned=self._banned,
            extra=only_extra,
            is_confirmed=self._is_federation_confirmed,
        )
        return bundle, cross_signed


def open_authority(
    state: Path,
    trust_domain: str,
    wall_clock: Callable[[], float],
    *,
    plugin: Source | None = None,
    lifetimes: Lifetimes | None = None,
    lists: RevocationLists | None = None,
    abandoned: str = "",
    agreement: Agreement | None = None,
    unwritten_bans: Callable[[], Mapping[str, bytes]] = dict,
) -> Authority:
    """Open the CA of a state directory: the given one, otherwise its own.

    Create its own CA if the directory has never had a root, or if ``abandoned`` is the ID of its last one.

    Raises:
        ConfigError: the directory or the CA cannot be used. The message says where and how to fix it.
    """
    files.ensure_directory(state)
    roots = Roots(state, wall_clock)
    own_ca = OwnCa(state, trust_domain, wall_clock)
    source: Source = plugin or own_ca
    created: CaMaterial | None = None

    def make(material: CaMaterial) -> CertificateAuthority:
        earlier = "".join(roots.remembered().values())
        ca = CertificateAuthority(material, trust_domain, wall_clock, lifetimes, earlier)
        # Only a CA from files or from elsewhere can have properties that TLS rejects.
        if material != created:
            check_handshake(ca, wall_clock)
        return ca

    try:
        if source is own_ca:
            # The order matters: another control plane with this directory writes its CA before its roots.
            mesh = _last_mesh(roots, state)
            if not own_ca.directory.exists():
                restore = (
                    "restore this directory from a backup, or provide the CA again with --ca-cert, --ca-dir or --vault"
                )
                check_new_ca(mesh, abandoned, restore=restore, origin=own_ca.origin)
            created = own_ca.ensure()
        _record_former_roots(roots, state)
        authority = Authority(
            source, make, roots, wall_clock, lists=lists, agreement=agreement, unwritten_bans=unwritten_bans
        )
        if source is not own_ca:
            _cross_sign_from_own(own_ca, authority, roots)
    except IdentityError as error:
        hint = "" if source is not own_ca or not own_ca.has_ended() else f"; {ROTATE_COMMANDS} create a new one"
        if source is own_ca and own_ca.is_from_future():
            hint = f"; {FUTURE_ROOT_HINT}"
        raise ConfigError(f"{error}{hint}", origin=source.origin) from error
    except OSError as error:
        raise ConfigError(f"the CA's files cannot be read or written: {error.strerror}", origin=str(state)) from error
    return authority


def _last_mesh(roots: Roots, state: Path) -> ExistingMesh | None:
    """Return the mesh for which a control plane with this directory has signed; None if there was none."""
    with contextlib.suppress(IdentityError):
        signing = (files.read(state / SIGNING_ROOT) or b"").decode("ascii", "replace")
        return ExistingMesh(root_id(signing), "the state directory")
    # A new copy of a shared state lacks that file.
    newest = max(roots.remembered(), key=lambda name: (roots.last_expiry(name) or 0.0, name), default="")
    return ExistingMesh(newest, "the state directory") if newest else None


def cross_sign_root(roots: Roots, before: CertificateAuthority, root: str) -> None:
    """Cross-sign the next root with the previous signing root, and keep the certificates that signed the previous one.

    Raises:
        OSError: the result cannot be stored.
    """
    certificate = before.cross_sign(root)
    if certificate:
        trusted = "".join(roots.remembered().values())
        roots.store_cross_signed(
            root_id(root), certificate + roots.cross_signed(root_id(before.bundle.roots[0]), trusted)
        )


def _cross_sign_from_own(own_ca: OwnCa, authority: Authority, roots: Roots) -> None:
    """Cross-sign the new root with the state directory's own root, which signed before.

    Proxies that trust only the old root must accept the new one.
    """
    if own_ca.directory.exists() and not roots.cross_signed(authority.root, authority.bundle.pem):
        with contextlib.suppress(IdentityError, ConfigError):
            before = CertificateAuthority(own_ca.read(), authority.trust_domain, own_ca.wall_clock)
            if root_id(before.bundle.roots[0]) in roots.remembered():
                cross_sign_root(roots, before, authority.bundle.roots[0])
                authority.reload()


def _record_former_roots(roots: Roots, state: Path) -> None:
    """Migrate a state without the time when the certificates of a former root end. The audit log has it."""
    unknown = [name for name in roots.remembered() if roots.has_unknown_use(name)]
    if unknown and (latest := latest_expiry(state / AUDIT_LOG)):
        for name in unknown:
            roots.note(name, latest)


def _root_pin(bundle: TrustBundle) -> str:
    return describe(bundle.roots[0])[0].pin


def check_handshake(ca: CertificateAuthority, wall_clock: Callable[[], float]) -> None:
    """Issue a test certificate, and raise IdentityError if proxies would reject it at every handshake."""
    key_and_request = make_key_and_request()
    spiffe_id = f"spiffe://{ca.bundle.trust_domain}{CONTROL_PATH}"
    issued = ca.issue(key_and_request.csr_pem, Subject(spiffe_id))
    verify_mtls_handshake(issued.summary.identity(issued.chain_pem, key_and_request.key_pem, ca.bundle.pem), wall_clock)

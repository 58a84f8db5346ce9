"""Explains why a TLS handshake failed or why a certificate is not trusted, and how to fix it. Pure.

The real check happens at every handshake (``certs/tls/peers.py``, OpenSSL). This module asks OpenSSL
for the path of a chain, and has a message for each rule. ``tests/certs/tls/test_diagnosis.py`` ensures that both reject the same
certificates.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from meshd.certs.spiffe.federation import read_banned, read_federated_roots
from meshd.certs.spiffe.id import SCHEME, SpiffeId
from meshd.certs.spiffe.svid import utc_text
from meshd.certs.x509.crl import CertificateRefused, Revocations, read_lists
from meshd.certs.x509.crypto import (
    MAX_CHAIN_LENGTH,
    alt_names,
    extension,
    is_ca,
    is_valid,
    issued_by,
    load_certificates,
    load_der,
    summarize,
    to_der,
)
from meshd.certs.x509.inspection import PURPOSES, key_text
from meshd.certs.x509.verifier import Refusal, find_path
from meshd.durations import describe_duration
from meshd.errors import IdentityError
from meshd.net.address import is_ip_literal

MIN_RSA_BITS = 2048
MAX_ROOTS_SHOWN = 3
"""The number of trusted roots in one message. An operating system has about a hundred."""
CLOCK_HINT = "renew it. If it is new, compare this host's clock with the CA's"
BUNDLE_HINT = "the two belong to different meshes: join both to the same mesh, or trust the other mesh's roots, too"


@attrs.frozen
class Fault:
    """One reason. In ``message``, "it" is the certificate."""

    code: str
    """A word for programs."""
    message: str
    hint: str


@attrs.frozen
class KnownAuthority:
    """An authority from another known place. It helps to explain certificates from an unknown issuer."""

    where: str
    """Its place, for example "the control plane in /var/lib/meshd/control"."""
    certificate: x509.Certificate


@attrs.frozen(kw_only=True)
class ExpectedCertificate:
    """The requirements for a certificate."""

    now: float
    """Seconds since the epoch."""
    roots: tuple[x509.Certificate, ...]
    trust_domains: tuple[str, ...] = ()
    """The certificate must belong to a workload of one of these; empty means any."""
    spiffe_id: str = ""
    host: str = ""
    """The name of a web server. The certificate then need not belong to a workload."""
    purpose: str = ""
    """``server`` or ``client``; "" for either."""
    revocations: str = attrs.field(default="", repr=False)
    """The revocation lists, PEM."""
    foreign: str = attrs.field(default="", repr=False)
    """The roots of other trust domains, in the format for proxies."""
    banned: str = ""
    """The bans, in the format for proxies (``certs/spiffe/federation.py``)."""
    known: tuple[KnownAuthority, ...] = ()


def faults_of(chain: Sequence[x509.Certificate], expected: ExpectedCertificate) -> tuple[Fault, ...]:
    """Return all faults of a chain (leaf first), the most important first; empty if it is accepted."""
    expected = _restrict_roots(chain[0], expected)
    path, root, refusal = _verified_path(chain, expected)
    with_root = path if root is None or root in path else [*path, root]
    faults = [*_validity_faults(with_root, expected.now), *_strength_faults(path)]
    if root is None:
        faults.append(_signer_fault(path[-1], expected))
    faults += _authority_faults(path)
    if refusal and not faults:
        faults.append(
            Fault("invalid-chain", f"its chain violates a rule: {refusal}", "get a correct chain from the CA")
        )
    faults += _host_faults(chain[0], expected.host) if expected.host else _identity_faults(chain[0], expected)
    faults += _usage_faults(chain[0], expected.purpose)
    if root is not None and expected.revocations:
        faults += _revocation_faults([*path, root], expected)
    faults += _ban_faults(chain[0], expected.banned)
    return tuple(faults)


def _restrict_roots(leaf: x509.Certificate, expected: ExpectedCertificate) -> ExpectedCertificate:
    """If other trust domains are known, only their own roots may sign for them."""
    others = {} if expected.host else read_federated_roots(expected.foreign)
    domain = _trust_domain(leaf)
    if domain not in others:
        return expected
    domains = (*expected.trust_domains, domain) if expected.trust_domains else ()
    return attrs.evolve(expected, roots=tuple(load_certificates(others[domain])), trust_domains=domains)


def _verified_path(
    chain: Sequence[x509.Certificate], expected: ExpectedCertificate
) -> tuple[list[x509.Certificate], x509.Certificate | None, str]:
    """The result of ``path_of`` for the path that OpenSSL accepts. Otherwise the most likely one, with the reason."""
    leaf, now = chain[0], expected.now
    issuers, roots = ([each for each in listed if is_valid(each, now)] for listed in (chain[1:], expected.roots))
    found = find_path([to_der(each) for each in (leaf, *issuers)], [to_der(each) for each in roots])
    if not isinstance(found, Refusal):
        by_der = {to_der(each): each for each in (*chain, *roots)}
        *path, root = (by_der[each] for each in found)
        return path, root, ""
    if found.is_only_for_clients:
        return *path_of([leaf, *issuers], roots), ""
    return *path_of([leaf, *issuers, *chain[1:]], [*roots, *expected.roots]), found.message


def path_of(
    chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate]
) -> tuple[list[x509.Certificate], x509.Certificate | None]:
    """Sort the chain from the leaf to the last issuer, and find the root that signed it, if there is one."""
    path = [chain[0]]
    while True:
        root = next((each for each in roots if each == path[-1] or issued_by(path[-1], each)), None)
        issuer = next((each for each in chain[1:] if each not in path and issued_by(path[-1], each)), None)
        if root is not None or issuer is None or len(path) >= MAX_CHAIN_LENGTH:
            return path, root
        path.append(issuer)


def _validity_faults(path: Sequence[x509.Certificate], now: float) -> Iterator[Fault]:
    for depth, each in enumerate(path):
        begin, end = each.not_valid_before_utc.timestamp(), each.not_valid_after_utc.timestamp()
        subject = "it" if depth == 0 else f"the CA {_quoted_name(each)} above it"
        if now > end:
            yield Fault(
                "expired", f"{subject} expired {describe_duration(now - end)} ago, at {utc_text(end)}", CLOCK_HINT
            )
        elif now < begin:
            yield Fault(
                "not-yet-valid",
                f"{subject} is not valid before {utc_text(begin)}, which is {describe_duration(begin - now)} from now by this "
                "host's clock",
                "this host's clock and the CA's differ: correct the wrong one",
            )


def _strength_faults(path: Sequence[x509.Certificate]) -> Iterator[Fault]:
    for depth, each in enumerate(path):
        subject = "its" if depth == 0 else f"the CA {_quoted_name(each)}'s"
        try:
            key, digest = each.public_key(), each.signature_hash_algorithm
        except (ValueError, UnsupportedAlgorithm):
            key, digest = None, None
        strong = isinstance(key, ec.EllipticCurvePublicKey) and key.key_size >= 256
        strong = strong or (isinstance(key, rsa.RSAPublicKey) and key.key_size >= MIN_RSA_BITS)
        if not strong and key_text(each) not in ("Ed25519", "Ed448"):
            yield Fault(
                "weak-key",
                f"{subject} key is too weak: {key_text(each)}",
                "create a new one with P-256, or RSA with 2048 bits",
            )
        if isinstance(digest, hashes.SHA1 | hashes.MD5) and each.issuer != each.subject:
            yield Fault(
                "weak-signature",
                f"{subject} signature uses {digest.name.upper()}, which can be forged",
                "have the CA issue a new one with SHA-256",
            )


def _signer_fault(top: x509.Certificate, expected: ExpectedCertificate) -> Fault:
    """Return why no root has signed the last certificate of the chain."""
    issuer = top.issuer.rfc4514_string() or "(no name)"
    names = sorted(_quoted_name(each) for each in expected.roots)
    more = [f"{len(names) - MAX_ROOTS_SHOWN} more"] if len(names) > MAX_ROOTS_SHOWN else []
    trusted = " or ".join([*names[:MAX_ROOTS_SHOWN], *more]) or "nobody"
    if any(each.subject == top.issuer for each in expected.roots):
        return Fault(
            "other-root",
            f"it was signed by {issuer!r}, but the trusted root with this name has a different key",
            "the CA has a new key: give the new root to all clients that trust the old one",
        )
    if top.issuer == top.subject and issued_by(top, top):
        message = "it is self-signed" if not is_ca(top) else f"it chains to the root {issuer!r}"
        return Fault(
            "other-root", f"{message}, which is not trusted here (the trusted roots are {trusted})", BUNDLE_HINT
        )
    signer = next((each for each in expected.known if issued_by(top, each.certificate)), None)
    if signer is not None and path_of([signer.certificate], expected.roots)[1] is not None:
        return Fault(
            "missing-intermediate",
            f"the certificate of the intermediate CA {issuer!r}, which signed it, is missing in the chain",
            "add that certificate after the first one in the certificate file of the server",
        )
    if signer is not None:
        return Fault(
            "other-root",
            f"it was signed by {issuer!r}, the CA of {signer.where}; the trusted roots here are {trusted}",
            BUNDLE_HINT,
        )
    return Fault(
        "unknown-signer",
        f"it was signed by {issuer!r}, which is neither trusted here (the trusted roots are {trusted}) nor part "
        "of the chain",
        "if that is an intermediate CA, add its certificate after the first one in the certificate file "
        f"of the server; otherwise {BUNDLE_HINT}",
    )


def _authority_faults(path: Sequence[x509.Certificate]) -> Iterator[Fault]:
    for each in path[1:]:
        if not is_ca(each):
            yield Fault(
                "no-authority",
                f"it was signed by {_quoted_name(each)}, which is not a CA",
                "have a CA (CA:TRUE) sign it",
            )


def _identity_faults(leaf: x509.Certificate, expected: ExpectedCertificate) -> Iterator[Fault]:
    names = alt_names(leaf)
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    hint = "get a certificate from the mesh's control plane (`meshd token create`), not from a public CA"
    if not uris:
        hosts = names.get_values_for_type(x509.DNSName)
        web = f"; it belongs to a web server, {hosts[0]}" if hosts else ""
        yield Fault("no-identity", f"it has no URI name, so it proves no identity in a mesh{web}", hint)
        return
    if len(uris) > 1:
        yield Fault(
            "several-identities",
            f"it has {len(uris)} URI names ({', '.join(uris)}), but an identity has exactly one",
            hint,
        )
        return
    try:
        identity = SpiffeId.parse(uris[0])
    except IdentityError as error:
        yield Fault("no-spiffe-id", str(error), "use an ID of the form spiffe://cluster.local/ns/default/sa/reviews")
        return
    if not identity.path:
        yield Fault("no-identity", f"it names the trust domain {identity}, not a workload", hint)
    elif expected.spiffe_id and expected.spiffe_id != str(identity):
        yield Fault(
            "other-identity",
            f"it is for {identity}, expected {expected.spiffe_id}",
            "check which process uses this address, and with which service account it was started",
        )
    elif not expected.spiffe_id and expected.trust_domains and identity.trust_domain not in expected.trust_domains:
        yield Fault(
            "other-trust-domain",
            f"it is for {identity}, expected a workload of {' or '.join(expected.trust_domains)}",
            "trust the other domain with its bundle (MeshConfig caCertificates with trustDomains), or, if it is "
            "the former name of this mesh, add it to trustDomainAliases",
        )


def _host_faults(leaf: x509.Certificate, host: str) -> Iterator[Fault]:
    names = alt_names(leaf)
    presented = [each.lower() for each in names.get_values_for_type(x509.DNSName)]
    presented += [str(each) for each in names.get_values_for_type(x509.IPAddress)]
    expected = host.lower().removesuffix(".")
    wildcard = "" if is_ip_literal(expected) else f"*.{expected.partition('.')[2]}"
    if expected not in presented and wildcard not in presented:
        listed = ", ".join(presented) or "no host"
        yield Fault(
            "other-name",
            f"it is for {listed}, not for {expected}",
            "get a certificate with this name, or use a name that the certificate has",
        )


def _usage_faults(leaf: x509.Certificate, purpose: str) -> Iterator[Fault]:
    if is_ca(leaf):
        yield Fault(
            "authority",
            "it is a CA certificate, not a workload's or server's",
            "use a certificate that the CA has issued",
        )
        return
    usage = extension(leaf, x509.KeyUsage)
    if usage is not None and not usage.digital_signature:
        yield Fault(
            "wrong-use",
            "its key usage does not allow digital signatures",
            "have the CA issue a new one with digitalSignature",
        )
    allowed = [PURPOSES.get(each, "") for each in extension(leaf, x509.ExtendedKeyUsage) or ()]
    missing = [each for each in ((purpose,) if purpose else ("server", "client")) if each not in allowed]
    if allowed and missing and "any" not in allowed:
        yield Fault(
            "wrong-use",
            f"it is not valid for use as a {' or '.join(missing)}",
            "have the CA issue a new one with the extended key usage serverAuth and clientAuth: a workload "
            "in a mesh needs both",
        )


def _revocation_faults(path: Sequence[x509.Certificate], expected: ExpectedCertificate) -> Iterator[Fault]:
    encoded = [to_der(each) for each in path]
    try:
        Revocations(read_lists(expected.revocations), strict=False).check(encoded, expected.now)
    except IdentityError as error:
        reason = error.reason if isinstance(error, CertificateRefused) else str(error)
        yield Fault(
            "revoked",
            reason,
            "the CA has revoked it: ask its operator for the reason, then get a new certificate",
        )


def _ban_faults(leaf: x509.Certificate, banned: str) -> Iterator[Fault]:
    uris = alt_names(leaf).get_values_for_type(x509.UniformResourceIdentifier)
    try:
        read_banned(banned).check(uris, leaf.public_bytes(serialization.Encoding.DER))
    except IdentityError:
        yield Fault(
            "banned",
            "it is banned from the mesh",
            "`meshd cert banned` shows the reason, and `meshd cert unban` removes the ban",
        )


def _trust_domain(certificate: x509.Certificate) -> str:
    return summarize(certificate).spiffe_id.removeprefix(SCHEME).partition("/")[0]


def _quoted_name(certificate: x509.Certificate) -> str:
    name = certificate.subject.rfc4514_string()
    return repr(name) if name else f"({summarize(certificate).pin[:19]})"


CONNECTION, TLS, SERVER, CLIENT, PROTOCOL = "connection", "TLS", "its certificate", "our certificate", "protocol"

_ALERTS: Final[Mapping[int, tuple[str, str, str]]] = {
    42: (
        "bad-certificate",
        "cannot use our certificate",
        "print the certificate with `meshd cert show`, and look for unusual values",
    ),
    43: ("wrong-use", "does not accept this type of certificate", "print the allowed uses with `meshd cert show`"),
    44: (
        "revoked",
        "reports that our certificate was revoked",
        "ask the operator of the certificate authority for the reason, then get a new certificate",
    ),
    45: ("expired", "reports that our certificate has expired", "renew it, or compare the clocks of the two hosts"),
    46: ("bad-certificate", "does not accept our certificate", "find the reason in the server's log"),
    48: (
        "other-root",
        "does not trust the CA that signed our certificate",
        "give both sides the same trust bundle",
    ),
    49: (
        "denied",
        "has verified our identity, but denies access",
        "check the server's authorization policies and its log",
    ),
    51: (
        "bad-certificate",
        "reports that our key does not match our certificate",
        "use the key and the certificate of the same pair",
    ),
    70: ("tls-version", "supports no TLS version that we support", "enable TLS 1.2 or 1.3 on the server"),
    71: ("weak-key", "rejects our certificate or ciphers as too weak", "use P-256 or RSA with 2048 bits, and SHA-256"),
    86: ("tls-version", "rejects our TLS version", "enable TLS 1.2 or 1.3 on the server"),
    112: (
        "sni",
        "has no host with this name",
        "choose another name with --sni, or add the host to the server's configuration",
    ),
    116: (
        "no-certificate",
        "requires a client certificate, and we sent none",
        "send one with --state, or with --cert and --key",
    ),
    120: ("alpn", "supports none of the protocols that we offered", "offer another protocol with --alpn"),
}
"""The code, message and hint for each alert with which a server ends TLS (RFC 8446, section 6)."""
_NO_CERTIFICATE_ALERTS: Final = (40, 116)
"""``handshake_failure`` in TLS 1.2, and ``certificate_required`` in TLS 1.3."""

_GREETINGS: Final = (
    (b"HTTP/", "plain HTTP"),
    (b"<", "plain HTTP"),
    (b"SSH-", "SSH"),
    (b"220 ", "SMTP or FTP"),
    (b"-ERR", "Redis"),
)


@attrs.frozen(kw_only=True)
class Attempt:
    """The recorded events. Chains are DER, leaf first."""

    unreachable: str = ""
    """Why the connection failed."""
    plain: bytes = b""
    """The response, if it was not TLS."""
    answered: bool = False
    """Whether the server sent anything."""
    finished: bool = False
    version: str = ""
    alpn: str = ""
    chain: tuple[bytes, ...] = ()
    certificate_requested: bool | None = False
    """Whether the server requested a client certificate; None if that is unknown."""
    alert: int | None = None
    """The alert with which the server ended TLS (RFC 8446, section 6)."""
    local_error: str = ""
    """Why our side ended TLS."""
    closed: bool = False
    """Whether the server closed the connection before or soon after the end of the handshake."""


@attrs.frozen
class Step:
    """One step that must succeed. ``ok`` None: it was not reached."""

    name: str
    ok: bool | None
    text: str


@attrs.frozen
class Diagnosis:
    """The result. Without a fault, the handshake succeeds."""

    steps: tuple[Step, ...]
    faults: tuple[Fault, ...]
    """The fault that ended the handshake, then those that would end the next one."""


def diagnose(
    attempt: Attempt,
    expected: ExpectedCertificate,
    *,
    client_chain: tuple[x509.Certificate, ...] = (),
    alpn: tuple[str, ...] = (),
) -> Diagnosis:
    """Explain a handshake.

    Args:
        attempt: The recorded events.
        expected: The requirements for the server's certificate.
        client_chain: The chain that we sent, leaf first.
        alpn: The protocols that we offered.
    """
    steps: list[Step] = []
    faults: list[Fault] = []
    for name, text, step_faults in _steps(attempt, expected, client_chain, alpn):
        steps.append(Step(name, not step_faults, step_faults[0].message if step_faults else text))
        faults += step_faults
    reached = {step.name for step in steps}
    skipped = [Step(name, None, "") for name in (CONNECTION, TLS, SERVER, CLIENT, PROTOCOL) if name not in reached]
    return Diagnosis((*steps, *skipped), tuple(faults))


def _steps(
    attempt: Attempt, expected: ExpectedCertificate, client_chain: tuple[x509.Certificate, ...], alpn: tuple[str, ...]
) -> Iterator[tuple[str, str, tuple[Fault, ...]]]:
    """Yield each reached step: its name, its result, and its faults."""
    if attempt.unreachable:
        hint = "check the host name and the port, and that the server is running"
        yield CONNECTION, "", (Fault("unreachable", attempt.unreachable, hint),)
        return
    yield CONNECTION, "the server accepts connections", ()
    if not attempt.chain:
        yield TLS, "", (_handshake_fault(attempt),)
        return
    yield TLS, attempt.version or "begun", ()
    try:
        presented = tuple(load_der(each) for each in attempt.chain)
    except IdentityError as error:
        yield SERVER, "", (Fault("unreadable", str(error), "replace the server's certificate"),)
        return
    leaf = summarize(presented[0])
    yield SERVER, leaf.spiffe_id or presented[0].subject.rfc4514_string(), faults_of(presented, expected)
    refusal = _client_fault(attempt, expected, client_chain, presented[0])
    yield CLIENT, _client_status(attempt, client_chain), (refusal,) if refusal else ()
    if not refusal:
        text = attempt.alpn or (
            "none: the server has chosen none of the offered protocols" if alpn else "no protocol was offered"
        )
        yield PROTOCOL, text, ()


def _handshake_fault(attempt: Attempt) -> Fault:
    """Return why the server sent no certificate."""
    if attempt.plain:
        protocol = next(
            (name for start, name in _GREETINGS if attempt.plain.startswith(start)), "a protocol other than TLS"
        )
        return Fault(
            "plain-text",
            f"the server uses {protocol} at this port",
            "connect without TLS, or use the port of its proxy",
        )
    if attempt.alert is not None:
        return _alert_fault(attempt.alert)
    if attempt.local_error:
        return Fault(
            "tls",
            f"the server's response is not valid TLS: {attempt.local_error}",
            "check which process uses this port",
        )
    if attempt.closed:
        return Fault(
            "plain-text",
            "the server closed the connection without a response. Either it uses plaintext at this port, "
            "or it does not support the requested name (SNI) or protocols (ALPN)",
            "connect without TLS, or try --sni and --alpn",
        )
    return Fault(
        "silent",
        "the server does not respond to the TLS handshake",
        "check that it uses TLS at this port, and read its log",
    )


def _alert_fault(alert: int) -> Fault:
    code, message, hint = _ALERTS.get(
        alert, ("refused", f"ended TLS with the alert {alert}", "find the reason in the server's log")
    )
    return Fault(code, f"the server {message}", hint)


def _client_fault(
    attempt: Attempt,
    expected: ExpectedCertificate,
    client_chain: tuple[x509.Certificate, ...],
    server: x509.Certificate,
) -> Fault | None:
    """Return why the server rejects us."""
    if attempt.finished and not attempt.closed and attempt.alert is None:
        return None
    if not client_chain and (attempt.certificate_requested or attempt.alert in _NO_CERTIFICATE_ALERTS):
        return Fault(
            "no-certificate",
            "the server requires a client certificate (its mutual TLS is STRICT), and we sent none",
            "send the request through a sidecar, or use a certificate with --state or --cert and --key",
        )
    # Assume that the server has the same requirements for our certificate.
    domain = _trust_domain(server)
    rules = attrs.evolve(
        expected, spiffe_id="", host="", purpose="client", trust_domains=(domain,) if domain else (), known=()
    )
    faults = faults_of(client_chain, rules) if client_chain else ()
    alert_fault = _alert_fault(attempt.alert) if attempt.alert is not None else None
    if faults and (alert_fault is None or alert_fault.code not in {"other-root", "no-certificate", "alpn", "sni"}):
        return attrs.evolve(faults[0], message=f"the server rejects our certificate: {faults[0].message}")
    if alert_fault is not None and alert_fault.code == "other-root":
        issuer = client_chain[-1].issuer.rfc4514_string() if client_chain else ""
        return Fault(alert_fault.code, f"{alert_fault.message}, {issuer!r}", alert_fault.hint)
    return alert_fault or Fault(
        "refused",
        "the server closed the connection after it had received our certificate",
        "find the reason in the server's log. The server may have another trust domain, or our certificate may "
        "be revoked",
    )


def _client_status(attempt: Attempt, client_chain: tuple[x509.Certificate, ...]) -> str:
    if attempt.certificate_requested is None:
        return "accepted, or not requested" if client_chain else "not required"
    if not attempt.certificate_requested:
        return "not requested"
    return f"{summarize(client_chain[0]).spiffe_id} is accepted" if client_chain else "requested, but optional"

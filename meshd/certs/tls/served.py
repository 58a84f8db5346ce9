"""Decides whether clients accept the certificate that a gateway serves, and finds the problems of the certificate. Pure.

``meshd analyze``, the status of the control plane and its console use the same functions. The time is an argument, and
messages contain only absolute times, so an unchanged certificate always has the same message.

The roots of the clients are unknown, unless other Secrets have them. So a problem above the issuer of the leaf is never
fatal (``certs/x509/paths.py``). OpenSSL decides about each chain that is not one plain path.

This module loads ``cryptography``, so a sidecar must not import it.
"""

from __future__ import annotations

import hashlib
import warnings
from collections.abc import Callable, Iterator, Sequence
from enum import StrEnum
from functools import lru_cache
from typing import Final, TypeVar

import attrs
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from meshd.caches import put_or_reset
from meshd.certs.expiry import warning_start
from meshd.certs.spiffe.svid import utc_text
from meshd.certs.tls.pinning import covers
from meshd.certs.x509.crypto import extension, is_ca, issued_by, load_certificates, load_private_key, spki, to_der
from meshd.certs.x509.parser import PEM_CERTIFICATE, decode_certificates, leaf_first, read_certificate
from meshd.certs.x509.paths import first_expiry, is_necessary, leads_to, may_be_root, used_path
from meshd.certs.x509.verifier import verify_chain
from meshd.errors import IdentityError
from meshd.pem import CERTIFICATE, PRIVATE_KEY, pem_problem
from meshd.text import first_names

T = TypeVar("T")

MAX_NAMES_SHOWN: Final = 5
"""Names of a certificate in one message."""
MAX_CACHED_RESULTS: Final = 1 << 14
"""The number of cached chains, and of keys. A chain with its key needs about 2 kB."""

PUBLIC_AUTHORITIES: Final = "2.23.140.1."
"""Policies of the CA/Browser Forum. Only intermediate authorities issue such certificates, never a root (Baseline
Requirements, section 6.1.7)."""


class CertificateFault(StrEnum):
    """The kinds of problems."""

    UNREADABLE = "unreadable"
    EXPIRED = "expired"
    NOT_YET_VALID = "not-yet-valid"
    OTHER_KEY = "other-key"
    OTHER_HOST = "other-host"
    OTHER_PURPOSE = "other-purpose"
    INCOMPLETE_CHAIN = "incomplete-chain"
    UNUSABLE_ISSUER = "unusable-issuer"
    EXPIRES_SOON = "expires-soon"


FATAL_FAULTS: Final = frozenset(
    {
        CertificateFault.UNREADABLE,
        CertificateFault.EXPIRED,
        CertificateFault.NOT_YET_VALID,
        CertificateFault.OTHER_KEY,
    }
)
"""With these problems, no client can connect."""


@attrs.frozen
class CertificateProblem:
    """One problem. In ``message``, "it" is the certificate."""

    fault: CertificateFault
    message: str
    hint: str

    def about(self, certificate: str) -> str:
        """Return the message with a name for the certificate, for example "its certificate has expired"."""
        return f"{certificate}{self.message[2:]}" if self.message.startswith("it ") else self.message

    @property
    def fatal(self) -> bool:
        """Whether every client that verifies certificates fails."""
        return self.fault in FATAL_FAULTS


@attrs.frozen(kw_only=True)
class ServedCertificate:
    """A certificate in the form in which a server has it."""

    chain: str
    """The certificate and its intermediate authorities, PEM."""
    key: str = attrs.field(default="", repr=False)
    """The private key, PEM. If it is "", the key is not checked."""
    hosts: tuple[str, ...] = ()
    """The hosts of the server, as a Gateway has them: ``shop.example.com``, ``*.example.com``, ``*``,
    ``namespace/host``."""
    others: tuple[str, ...] = ()
    """Other chains of the same server (PEM). Clients get them for the hosts for which they are valid."""
    known: tuple[str, ...] = ()
    """Authorities from elsewhere (PEM), for example from other Secrets. They show which intermediates clients need."""
    is_client: bool = False
    """Whether a proxy sends it to servers, for mutual TLS."""


def problems_of_certificate(served: ServedCertificate, now: float | None) -> tuple[CertificateProblem, ...]:
    """Return all problems of a certificate, the most important first; empty if clients accept it.

    Args:
        served: The certificate, and what the server uses it for.
        now: Seconds since the epoch. With None, the times are not checked.
    """
    try:
        chain = _chain_at(served.chain, now or 0.0)
    except IdentityError as error:
        return (CertificateProblem(CertificateFault.UNREADABLE, str(error), "replace it with a PEM certificate"),)
    problems = (
        *(() if now is None else _time_problems(chain, served, now)),
        *_key_problems(chain, served.key),
        *_host_problems(chain.names, served),
        *_purpose_problems(chain, served),
        *_chain_problems(chain, served),
    )
    return tuple(sorted(problems, key=lambda each: list(CertificateFault).index(each.fault)))


@lru_cache(maxsize=256)
def problems_of_authorities(bundle: str, now: float | None) -> tuple[CertificateProblem, ...]:
    """Return the problems of CA certificates that verify the other side; empty if at least one can be used for long.

    Args:
        bundle: The CA certificates, PEM.
        now: Seconds since the epoch. With None, the times are not checked.
    """
    try:
        roots = _load(bundle)
    except IdentityError as error:
        return (CertificateProblem(CertificateFault.UNREADABLE, str(error), "replace it with PEM certificates"),)
    if now is None:
        return ()
    last = max(roots, key=lambda each: each.not_valid_after_utc)
    return tuple(_Lifetime.of(last, "it" if len(roots) == 1 else "its last CA certificate").problems(now))


def expiry_of(chain: str, now: float) -> float:
    """Return when the first certificate of a served chain expires, in seconds since the epoch.

    Raises:
        IdentityError: the chain cannot be read.
    """
    read = _chain_at(chain, now)
    return read.expiry if read.expiry >= now else first_expiry(chain, now)


def _load(pem: str) -> list[x509.Certificate]:
    if problem := pem_problem(pem, CERTIFICATE):
        raise IdentityError(f"it is not a PEM certificate, because it {problem}")
    with warnings.catch_warnings():
        # The library warns of certificates that its later releases will reject.
        warnings.simplefilter("ignore")
        return load_certificates(pem)


def _path(pem: str, now: float) -> list[x509.Certificate]:
    """Return the certificates that a client uses: the leaf first, then each issuer."""
    loaded = {to_der(each): each for each in _load(pem)}
    path = [loaded[each] for each in used_path(pem, now)] if len(loaded) > 1 else [*loaded.values()]
    return path[: next((depth for depth in range(1, len(path)) if not _has_signed(path[depth], path[:depth])), None)]


def _has_signed(issuer: x509.Certificate, below: Sequence[x509.Certificate]) -> bool:
    # The library is faster than OpenSSL, but lacks some algorithms.
    return issued_by(below[-1], issuer) or leads_to([to_der(each) for each in below], [to_der(issuer)])


def _issuer_problem(message: str) -> CertificateProblem:
    return CertificateProblem(
        CertificateFault.UNUSABLE_ISSUER,
        f"{message}, so clients may refuse it",
        "remove an old cross-signed copy of the root, or get the current chain from your CA",
    )


@attrs.frozen
class _Lifetime:
    """When one certificate of a chain is valid."""

    subject: str
    begin: float
    end: float
    is_necessary: bool = True

    @classmethod
    def of(cls, certificate: x509.Certificate, subject: str) -> _Lifetime:
        begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
        return cls(subject, begin, end)

    def problems(self, now: float) -> Iterator[CertificateProblem]:
        if not self.is_necessary and not self.begin <= now <= self.end:
            state = f"has expired (at {utc_text(self.end)})" if now > self.end else "is not valid yet"
            yield _issuer_problem(f"{self.subject} {state}")
        elif now > self.end:
            yield CertificateProblem(
                CertificateFault.EXPIRED, f"{self.subject} has expired (at {utc_text(self.end)})", "renew it"
            )
        elif now < self.begin:
            yield CertificateProblem(
                CertificateFault.NOT_YET_VALID,
                f"{self.subject} is not valid yet (only from {utc_text(self.begin)})",
                "correct the clock of this host or of the CA, or use the previous certificate until then",
            )
        elif now > warning_start(self.begin, self.end):
            yield CertificateProblem(
                CertificateFault.EXPIRES_SOON,
                f"{self.subject} expires soon (at {utc_text(self.end)})",
                "renew it before then",
            )


@attrs.frozen
class _Chain:
    """What the checks need of a chain, whatever it is used for."""

    lifetimes: tuple[_Lifetime, ...]
    """Those of the leaf and of the intermediates. Clients use their own copy of a root."""
    server_problem: str
    client_problem: str
    """Why its key usages do not allow this side of TLS; "" if they do."""
    expiry: float
    names: tuple[str, ...]
    public_key: bytes
    issuer: x509.Name | None
    """The issuer of its last certificate; None if that is a root."""
    is_below_intermediate: bool
    length: int
    """The certificates of its path."""
    has_others: bool
    """Whether it has further certificates, so that the path may depend on the time."""
    refusal: str
    """Why OpenSSL refuses the path for clients that trust its last certificate."""


# Signatures and keys are slow to read, and the analysis and each status check the same ones again. The keys of these
# caches are digests, because an ordinary cache would keep thousands of private keys in memory.
_CHAINS: Final[dict[bytes, _Chain]] = {}
_PUBLIC_KEYS: Final[dict[bytes, bytes]] = {}


def _cached(cache: dict[bytes, T], read: Callable[[str], T], pem: str) -> T:
    digest = hashlib.sha256(pem.encode(errors="replace")).digest()
    return cache.get(digest) or put_or_reset(cache, digest, read(pem), MAX_CACHED_RESULTS)


def _chain_at(pem: str, now: float) -> _Chain:
    chain = _cached(_CHAINS, _read_chain, pem)
    return _read_chain(pem, now) if chain.has_others else chain


def _read_chain(pem: str, now: float = 0.0) -> _Chain:
    chain = _path(pem, now)
    leaf, top = chain[0], chain[-1]
    above = [
        attrs.evolve(
            _Lifetime.of(each, f"the intermediate CA {_quoted(each.subject)} above it"),
            is_necessary=is_necessary(read_certificate(to_der(each)), depth),
        )
        for depth, each in enumerate(chain)
        if depth and each.subject != each.issuer
    ]
    try:
        public_key = spki(leaf)
    except (ValueError, UnsupportedAlgorithm):
        public_key = b""
    return _Chain(
        lifetimes=(_Lifetime.of(leaf, "it"), *above),
        server_problem=_usage_problem(chain, is_client=False),
        client_problem=_usage_problem(chain, is_client=True),
        expiry=min([leaf.not_valid_after_utc.timestamp(), *(each.end for each in above)]),
        names=_names(leaf),
        public_key=public_key,
        issuer=None if top.issuer == top.subject else top.issuer,
        is_below_intermediate=_names_another_issuer(top) or (len(chain) == 1 and _is_below_intermediate(top)),
        length=len(chain),
        has_others=len({*PEM_CERTIFICATE.findall(pem)}) > len(chain),
        refusal=_refusal(chain),
    )


def _usage_problem(path: Sequence[x509.Certificate], *, is_client: bool) -> str:
    """OpenSSL and Go also apply the extended key usage of an issuer to the certificates below it."""
    purpose = ExtendedKeyUsageOID.CLIENT_AUTH if is_client else ExtendedKeyUsageOID.SERVER_AUTH
    name = "clientAuth" if is_client else "serverAuth"
    for depth, each in enumerate(path):
        purposes = extension(each, x509.ExtendedKeyUsage)
        if purposes is not None and purpose not in purposes:
            subject = f"the CA {_quoted(each.subject)} above it" if depth else "it"
            return f"{subject} lacks the extended key usage {name}"
    usage = extension(path[0], x509.KeyUsage)
    if usage is None or usage.digital_signature or usage.key_agreement or (usage.key_encipherment and not is_client):
        return ""
    return "it lacks the key usage digitalSignature"


def _purpose_problems(chain: _Chain, served: ServedCertificate) -> Iterator[CertificateProblem]:
    if served.is_client and chain.client_problem:
        yield CertificateProblem(
            CertificateFault.OTHER_PURPOSE,
            f"{chain.client_problem}, so servers refuse it as a client certificate",
            "get a client certificate from a CA that the server trusts; public CAs such as Let's Encrypt issue none",
        )
    elif not served.is_client and chain.server_problem:
        yield CertificateProblem(
            CertificateFault.OTHER_PURPOSE,
            f"{chain.server_problem}, so clients refuse it as a server certificate",
            "request a certificate for TLS servers",
        )


def _refusal(path: Sequence[x509.Certificate]) -> str:
    """OpenSSL needs 2 ms, so it only gets the paths with a constraint that could apply."""

    def is_constrained(issuer: x509.Certificate, authorities_below: int) -> bool:
        basic = extension(issuer, x509.BasicConstraints)
        is_too_deep = basic is not None and basic.path_length is not None and basic.path_length < authorities_below
        return is_too_deep or not is_ca(issuer) or extension(issuer, x509.NameConstraints) is not None

    if not any(is_constrained(each, depth) for depth, each in enumerate(path[1:])):
        return ""
    refusal = verify_chain(tuple(map(to_der, path[:-1])), (to_der(path[-1]),))
    return "" if refusal is None or refusal.is_only_for_clients else refusal.message


def _read_public_key(pem: str) -> bytes:
    if problem := pem_problem(pem, PRIVATE_KEY):
        raise IdentityError(f"its private key {problem}")
    encrypted = "its private key is encrypted, and gateways have no passphrase"
    return spki(load_private_key(pem, encrypted=encrypted, unreadable="its private key cannot be read", signs=False))


def _time_problems(chain: _Chain, served: ServedCertificate, now: float) -> Iterator[CertificateProblem]:
    leaf, *above = chain.lifetimes
    yield from leaf.problems(now)
    for depth, lifetime in enumerate(above, 1):
        problems = [*lifetime.problems(now)]
        # Many chains differ only in their leaf, and then share the result of OpenSSL.
        if problems and leads_to(used_path(served.chain, now)[min(1, depth - 1) : depth], _known_roots(served)):
            return
        yield from problems


def _known_roots(served: ServedCertificate) -> list[bytes]:
    return [to_der(each) for text in served.known for each in _load_or_empty(text) if each.subject == each.issuer]


def _key_problems(chain: _Chain, pem: str) -> Iterator[CertificateProblem]:
    hint = "use the key with which the certificate was requested, or request a new certificate"
    try:
        if pem and _cached(_PUBLIC_KEYS, _read_public_key, pem) != chain.public_key:
            yield CertificateProblem(CertificateFault.OTHER_KEY, "its private key belongs to another certificate", hint)
    except IdentityError as error:
        yield CertificateProblem(CertificateFault.OTHER_KEY, str(error), hint)


def _names(leaf: x509.Certificate) -> tuple[str, ...]:
    """Return the DNS names and addresses for which a certificate is valid, in lower case.

    Without a subjectAltName, some clients, such as curl, accept the common name.
    """
    names = extension(leaf, x509.SubjectAlternativeName)
    if names is None:
        common = leaf.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        return tuple(str(each.value).lower() for each in common)
    hosts = [each.lower().removesuffix(".") for each in names.get_values_for_type(x509.DNSName)]
    return (*hosts, *(str(each) for each in names.get_values_for_type(x509.IPAddress)))


def _host_problems(names: Sequence[str], served: ServedCertificate) -> Iterator[CertificateProblem]:
    all_names = [*names, *(name for chain in served.others for name in _names_of_other(chain))]
    hosts = dict.fromkeys(host.rpartition("/")[2].lower().removesuffix(".") for host in served.hosts)
    missing = [host for host in hosts if not covers(all_names, host)]
    if not missing:
        return
    valid = f"is valid for {first_names(names, MAX_NAMES_SHOWN)}, but" if names else "has no host name: it is"
    yield CertificateProblem(
        CertificateFault.OTHER_HOST,
        f"it {valid} not valid for {first_names(missing, MAX_NAMES_SHOWN)}",
        "request a certificate with these names (subjectAltName), or correct the hosts of the server",
    )


def _names_of_other(chain: str) -> tuple[str, ...]:
    try:
        return _chain_at(chain, 0.0).names
    except IdentityError:
        return ()


def _lacks_intermediate(chain: _Chain, served: ServedCertificate) -> bool:
    """Whether a chain ends below an intermediate authority.

    A chain without its root is normal, and a root may sign servers itself. So there must be a sign that the issuer is
    not a root.
    """
    known = (each for text in served.known for each in _load_or_empty(text) if each.subject == chain.issuer)
    issuers = [each for each in known if is_ca(each) and not may_be_root(read_certificate(to_der(each)))]
    if not (issuers or chain.is_below_intermediate):
        return False
    certificates, roots = decode_certificates(leaf_first(served.chain)), _known_roots(served)
    if leads_to(certificates, roots):
        return False
    if chain.length == 1:
        return chain.is_below_intermediate or leads_to(certificates, [to_der(each) for each in issuers])
    return chain.is_below_intermediate or leads_to([*certificates, *map(to_der, issuers)], roots)


def _chain_problems(chain: _Chain, served: ServedCertificate) -> Iterator[CertificateProblem]:
    if chain.refusal:
        yield _issuer_problem(f"its chain violates a rule ({chain.refusal})")
    if chain.issuer is not None and _lacks_intermediate(chain, served):
        yield CertificateProblem(
            CertificateFault.INCOMPLETE_CHAIN,
            f"the certificate of the intermediate CA {_quoted(chain.issuer)}, which signed it, is missing in the chain",
            "append the certificate of that CA to the server's certificate",
        )


@lru_cache(maxsize=256)
def _load_or_empty(pem: str) -> tuple[x509.Certificate, ...]:
    try:
        return tuple(_load(pem))
    except IdentityError:
        return ()


def _names_another_issuer(certificate: x509.Certificate) -> bool:
    """Whether a certificate says that another authority signed its issuer (RFC 5280, section 4.2.1.1)."""
    issuer_id = extension(certificate, x509.AuthorityKeyIdentifier)
    names = issuer_id.authority_cert_issuer if issuer_id is not None else None
    return any(isinstance(each, x509.DirectoryName) and each.value != certificate.issuer for each in names or ())


def _is_below_intermediate(leaf: x509.Certificate) -> bool:
    policies = extension(leaf, x509.CertificatePolicies) or ()
    if any(each.policy_identifier.dotted_string.startswith(PUBLIC_AUTHORITIES) for each in policies):
        return True
    return "intermediate" in leaf.issuer.rfc4514_string().lower()


def _quoted(name: x509.Name) -> str:
    return repr(name.rfc4514_string() or "(no name)")

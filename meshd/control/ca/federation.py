"""The roots of other trust domains, from ``caCertificates`` in MeshConfig.

Roots that a domain publishes at an endpoint are refreshed.

If a domain's endpoint does not respond, its last bundle stays valid, also after a restart. If a domain publishes no
root any more, it is no longer trusted. Errors here do not affect the mesh's own certificates.

Source: Istio's ``MeshConfig.CertificateData``; SPIFFE Federation, sections 5 and 6.
"""

from __future__ import annotations

import hashlib
import logging
import math
from collections.abc import Awaitable, Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.certs.spiffe.bundle import SpiffeBundle, read_bundle
from meshd.certs.spiffe.federation import FederatedTrust, write_federated_roots
from meshd.certs.spiffe.id import SCHEME
from meshd.certs.x509.crypto import describe
from meshd.certs.x509.roots import split_pem
from meshd.config.kinds.mesh.config import CertificateData
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.control.autosave import save_json
from meshd.control.state.files import UnreadableState, load_or_set_aside, read_state, set_aside
from meshd.disk import files
from meshd.errors import IdentityError, MeshdError
from meshd.net import clock_jumps
from meshd.net.owners import run_job_in
from meshd.protocol.messages.proxy import MAX_PEM_SIZE
from meshd.units import MIB

log = logging.getLogger(__name__)


TRUST_FILE: Final = "trust.json"
MAX_TRUST_FILE_SIZE: Final = 16 * MIB

UNREACHABLE: Final = "MD0082"
FIRST_RETRY_INTERVAL: Final = 10.0
"""Seconds between attempts while an endpoint has never responded. Until then, all workloads of its domain are
rejected."""
MAX_RETRY_INTERVAL: Final = 60.0
"""Seconds between attempts after a failure, also if the bundle asks for rarer refreshes."""


@attrs.frozen
class Endpoint:
    """Where a domain publishes its bundle, and how the endpoint is authenticated."""

    url: str
    spiffe_id: str = ""
    """The endpoint's SPIFFE ID for the profile ``https_spiffe``. "" is the profile ``https_web``, which uses the
    system's certificate authorities."""
    roots: str = attrs.field(default="", repr=False)
    """The roots of the domain of ``spiffe_id``, PEM."""


BundleFetcher = Callable[[Endpoint], Awaitable[bytes]]
"""Fetches a bundle from an endpoint. Raises MeshdError."""


@attrs.define(eq=False)
class FederatedDomains:
    """Keeps the roots of other trust domains up to date while ``run`` runs."""

    directory: Path
    """The directory with the last valid bundles."""
    trust_domain: str
    """The mesh's own trust domain."""
    endpoint_ids: Mapping[str, str]
    """The SPIFFE ID of each trust domain's bundle endpoint."""
    fetch: BundleFetcher
    on_change: Callable[[FederatedTrust], None]
    _entries: tuple[CertificateData, ...] = attrs.field(default=(), init=False)
    _bundles: dict[str, SpiffeBundle] = attrs.field(factory=dict, init=False)
    _due: dict[str, float] = attrs.field(factory=dict, init=False)
    _others: FederatedTrust | None = attrs.field(default=None, init=False)
    _problems: dict[str, str] = attrs.field(factory=dict, init=False)
    _fetches: dict[str, trio.CancelScope] = attrs.field(factory=dict, init=False)
    _first_roots: dict[str, bytes] = attrs.field(factory=dict, init=False)
    _too_large: tuple[str, ...] = attrs.field(default=(), init=False)
    _wake: trio.Event = attrs.field(factory=trio.Event, init=False)

    @property
    def findings(self) -> tuple[Finding, ...]:
        """A finding for each domain whose roots cannot be fetched, or are too large."""
        hint = f"all trust domains together can have {MAX_PEM_SIZE} bytes of roots, and this one has the most"
        ignored = (
            Finding(UNREACHABLE, Level.WARNING, f"the roots of {each} are ignored: {hint}") for each in self._too_large
        )
        return tuple(ignored) + tuple(
            Finding(
                UNREACHABLE,
                Level.WARNING,
                f"the roots of {', '.join(each.trustDomains) or 'the mesh'} cannot be fetched: {reason}",
            )
            for each in self._entries
            if (reason := self._problems.get(each.spiffeBundleUrl or ""))
        )

    def has_saved_roots(self) -> bool:
        """Whether a bundle comes from the disk, and the first request to its endpoint has not ended yet."""
        return any(self._due[url] == -math.inf for url in self._bundles)

    def stored_trust(self) -> FederatedTrust | None:
        """The last result of an earlier process. It applies until the store has been read."""
        return load_or_set_aside(self.directory / TRUST_FILE, FederatedTrust, MAX_TRUST_FILE_SIZE)

    def adopt(self, entries: tuple[CertificateData, ...]) -> None:
        """Use the entries of a new MeshConfig."""
        if entries == self._entries and self._others is not None:
            return
        self._entries = entries
        urls = {each.spiffeBundleUrl for each in entries if each.spiffeBundleUrl}
        for url in urls - self._due.keys():
            self._due[url] = -math.inf
            if (stored := self._load(url)) is not None:
                self._bundles[url] = stored
        for url in self._due.keys() - urls:
            del self._due[url]
            self._bundles.pop(url, None)
            self._problems.pop(url, None)
            self._first_roots.pop(url, None)
            self._cancel_fetch(url)
        for url in urls:
            self._follow_first_roots(url)
        self._update_trust()
        self._wake.set()

    def _cancel_fetch(self, url: str) -> None:
        if (scope := self._fetches.pop(url, None)) is not None:
            scope.cancel()

    def _follow_first_roots(self, url: str) -> None:
        """Drop a downloaded bundle when MeshConfig gets a new first root.

        The bundle authenticates its own successor, so nothing else ends the trust in a lost or leaked root.
        """
        named = {each for entry in self._entries if entry.spiffeBundleUrl == url for each in entry.trustDomains}
        domains = named & self.endpoint_ids.keys()
        if not domains:
            return
        given = "".join(
            _ca_certificates(each.pem or "") for each in self._entries if domains.intersection(each.trustDomains)
        )
        path = self._path(url).with_suffix(".pem")
        try:
            # Another control plane may have stored the new first roots.
            # Migration of data: a state of meshd up to 0.2.0 has no such file, so its bundle stays and the file is added.
            before = self._first_roots[url] if url in self._first_roots else files.read(path)
            self._first_roots[url] = given.encode()
            if given and before is not None and any(root.encode() not in before for root in split_pem(given)):
                self._bundles.pop(url, None)
                self._cancel_fetch(url)
                self._due[url] = -math.inf
                files.remove(self._path(url))
            if given.encode() != before:
                files.ensure_directory(self.directory)
                files.write(path, given.encode())
        except (OSError, MeshdError) as error:
            log.warning("the first roots of another trust domain cannot be stored", extra={"error": str(error)})

    async def run(self) -> None:
        """Fetch published bundles regularly, until cancelled. Errors are logged, and the fetch is repeated."""
        # A hung endpoint must not delay the others. ``_refresh`` handles the expected errors.
        async with trio.open_nursery() as fetch_nursery:
            while True:
                self._wake = trio.Event()
                now, jumps = trio.current_time(), clock_jumps.count()
                for url in [url for url, due in self._due.items() if due <= now and url not in self._fetches]:
                    self._fetches[url] = trio.CancelScope()
                    fetch_nursery.start_soon(self._run_fetch, url, self._fetches[url])
                next_due = min((due for url, due in self._due.items() if url not in self._fetches), default=math.inf)
                with clock_jumps.move_on_after(max(0.0, next_due - now)):
                    await self._wake.wait()
                if clock_jumps.count() != jumps:
                    # The other domains may have replaced their roots while this machine slept.
                    self._due = dict.fromkeys(self._due, -math.inf)

    async def _run_fetch(self, url: str, scope: trio.CancelScope) -> None:
        try:
            await run_job_in(scope, self._refresh, url)
        finally:
            if self._fetches.get(url) is scope:
                del self._fetches[url]
            self._wake.set()

    async def _refresh(self, url: str) -> None:
        if url not in self._due:
            return
        try:
            source = await self.fetch(self._endpoint(url))
            await trio.lowlevel.checkpoint_if_cancelled()
            bundle = read_bundle(source)
        except MeshdError as error:
            previous = self._bundles.get(url)
            self._set_problem(url, str(error))
            self._schedule(url, min(previous.refresh, MAX_RETRY_INTERVAL) if previous else FIRST_RETRY_INTERVAL)
            return
        self._set_problem(url, "")
        self._schedule(url, bundle.refresh)
        if url in self._due and bundle != self._bundles.get(url):
            self._bundles[url] = bundle
            self._save(url, source)
            self._update_trust()

    def _schedule(self, url: str, pause: float) -> None:
        # MeshConfig may have removed the URL in the meantime.
        if url in self._due:
            self._due[url] = trio.current_time() + pause

    def _set_problem(self, url: str, problem: str) -> None:
        if problem and problem != self._problems.get(url):
            log.warning(
                "the bundle of another trust domain cannot be fetched; the last one stays in use",
                extra={"url": url, "error": problem},
            )
        self._problems[url] = problem

    def _endpoint(self, url: str) -> Endpoint:
        domains = next(each.trustDomains for each in self._entries if each.spiffeBundleUrl == url)
        spiffe_id = next((self.endpoint_ids[each] for each in domains if each in self.endpoint_ids), "")
        if not spiffe_id:
            return Endpoint(url)
        domain = spiffe_id.removeprefix(SCHEME).partition("/")[0]
        roots = "".join(pem for name, pem in self._roots() if name == domain)
        if not roots:
            raise IdentityError(
                f"no root certificate is known for {spiffe_id}: add the first roots of {domain} to caCertificates "
                "as pem"
            )
        return Endpoint(url, spiffe_id, roots)

    def _roots(self) -> Iterator[tuple[str, str]]:
        """Every domain with its roots. The same domain may occur several times."""
        published = {
            each for entry in self._entries if entry.spiffeBundleUrl in self._bundles for each in entry.trustDomains
        }
        # If the first roots authenticate a published bundle, the bundle replaces them.
        replaced = published & self.endpoint_ids.keys()
        for each in self._entries:
            bundle = self._bundles.get(each.spiffeBundleUrl or "")
            pem = "".join(bundle.roots) if bundle is not None else _ca_certificates(each.pem or "")
            for domain in each.trustDomains or (self.trust_domain,):
                if bundle is not None or domain not in replaced:
                    yield domain, pem

    def _tokens(self) -> Iterator[tuple[str, str]]:
        """The token keys of each domain. If a domain publishes several bundles, the first one counts."""
        covered: set[str] = {self.trust_domain}
        for each in self._entries:
            bundle = self._bundles.get(each.spiffeBundleUrl or "")
            if bundle is None or not bundle.tokens:
                continue
            for domain in each.trustDomains:
                if domain not in covered:
                    covered.add(domain)
                    yield domain, bundle.tokens

    def _update_trust(self) -> None:
        """Compute the resulting trust, and report it if it has changed."""
        roots: dict[str, str] = {}
        for domain, pem in self._roots():
            roots[domain] = roots.get(domain, "") + pem
        local_roots = roots.pop(self.trust_domain, "")
        foreign = _limit_roots(roots)
        self._too_large = tuple(sorted(roots.keys() - foreign.keys()))
        others = FederatedTrust(
            split_pem(local_roots) if local_roots else (), write_federated_roots(foreign), tuple(self._tokens())
        )
        if others != self._others:
            self._others = others
            self.on_change(others)
            self._save_trust(others)

    def _save_trust(self, trust: FederatedTrust) -> None:
        try:
            if trust != self.stored_trust():
                save_json(files.ensure_directory(self.directory) / TRUST_FILE, FederatedTrust, trust)
        except (OSError, MeshdError) as error:
            log.warning("the roots of other trust domains cannot be stored", extra={"error": str(error)})

    def _path(self, url: str) -> Path:
        return self.directory / f"{hashlib.sha256(url.encode()).hexdigest()[:32]}.json"

    def _load(self, url: str) -> SpiffeBundle | None:
        try:
            return read_state(self._path(url), read_bundle)
        except UnreadableState as error:
            set_aside(error)
            return None

    def _save(self, url: str, source: bytes) -> None:
        try:
            files.ensure_directory(self.directory)
            files.write(self._path(url), source)
        except (OSError, MeshdError) as error:
            log.warning("the bundle of another trust domain cannot be stored", extra={"error": str(error)})


def _ca_certificates(pem: str) -> str:
    """Return the CA certificates of a PEM text."""
    try:
        return "".join(each for each in split_pem(pem) if describe(each)[0].is_ca) if pem else ""
    except IdentityError as error:
        log.warning("an entry of caCertificates is ignored", extra={"error": str(error)})
        return ""


def _limit_roots(roots: Mapping[str, str]) -> dict[str, str]:
    """Leave out the largest domains if the roots exceed the limit of the proxies."""
    unique: dict[str, str] = {}
    for domain in sorted(roots, key=lambda each: (len(roots[each]), each)):
        text = write_federated_roots({**unique, domain: roots[domain]})
        if len(text) > MAX_PEM_SIZE:
            log.error(
                "the roots of a trust domain are ignored: they exceed the size that proxies accept",
                extra={"domain": domain},
            )
            continue
        unique[domain] = roots[domain]
    return unique

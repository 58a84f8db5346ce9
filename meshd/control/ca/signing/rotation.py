"""Replaces the root certificate of the mesh in steps (prepare, activate, forget), by ``meshd ca rotate`` or automatically.

The steps change files of a state directory, and running control planes read the changes. So a step has the same
effect from the command and from a control plane, also when no control plane runs.

``RootRotation`` runs in each control plane. Every few seconds it reads the changes on disk, writes a report, and
takes the steps that are due (``schedule.py``). If control planes share a state directory, each of them
does this; a step that one has taken is complete for the others.

A report contains the signing CA, the trusted roots, and the proxies that do not trust all of them yet. Each control
plane has a file in ``control-planes/`` and renews its timestamp while it runs. The last reports stay when all control
planes have stopped, so that the root can also be replaced during that time.
"""

from __future__ import annotations

import contextlib
import json
import logging
import math
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import attrs
from cryptography import x509

from meshd.certs.authority import CertificateAuthority
from meshd.certs.spiffe.svid import utc_text
from meshd.certs.x509.ca_keys import MAX_BACKDATE
from meshd.certs.x509.crl import list_blocks
from meshd.certs.x509.crypto import load_certificates
from meshd.control.ca.authority import Authority, cross_sign_root
from meshd.control.ca.jwt import JWT_DIRECTORY, replace_keys
from meshd.control.ca.signing.roots import OwnCa, Roots, Successor, lock_roots, root_id
from meshd.control.ca.signing.schedule import RotationState, Step, due_step, external_root_step
from meshd.control.discovery import JOIN_FILE
from meshd.control.replicas.agreement import SharedStateUnavailable, SingleControlPlane
from meshd.control.state.files import UnreadableState, list_state, load_state
from meshd.control.state.names import SIGNING_ROOT
from meshd.disk import files
from meshd.errors import MeshdError
from meshd.net import clock_jumps
from meshd.text import format_count
from meshd.units import MIB, SECONDS

if TYPE_CHECKING:
    from meshd.control.registry.status import Node

log = logging.getLogger(__name__)


REPORT_TTL = 60 * SECONDS
"""If a file has not been renewed for this time, its control plane has stopped or cannot write. Others do not wait
for it any more."""
MAX_LISTED_PROXIES = 20

FORCE_HINT = "or continue anyway with --force"

CHECK_INTERVAL = 5.0
"""Seconds between two checks."""
PROPAGATION_TIME = 60 * SECONDS
"""The time in which connected proxies get changed roots, and replace a certificate whose root was removed."""


@attrs.frozen
class ProxiesWithoutRoot:
    """Proxies that do not trust a root yet: some names, and the number of the others."""

    names: tuple[str, ...] = ()
    others: int = 0
    untold: bool = False
    """Whether a control plane does not know the root yet. It reads new roots within seconds."""

    @classmethod
    def of(cls, names: Iterable[str]) -> ProxiesWithoutRoot:
        """Count all proxies, and keep the first names."""
        found = sorted(names)
        return cls(tuple(found[:MAX_LISTED_PROXIES]), len(found[MAX_LISTED_PROXIES:]))

    def __bool__(self) -> bool:
        return bool(self.names or self.others or self.untold)

    def __str__(self) -> str:
        others = format_count(self.others, "other") if self.others else ""
        uninformed = "proxies that have not received it yet" if self.untold else ""
        return " and ".join(filter(None, (", ".join(self.names), others, uninformed)))


@attrs.frozen
class Report:
    """The report of one control plane."""

    source: str = ""
    """``own``, ``files``, or the name of the service that signs its CA certificate."""
    origin: str = ""
    root: str = ""
    """The ID of the root above its certificates."""
    not_after: float = 0.0
    """When the first certificate expires that its signatures depend on."""
    problem: str = ""
    """Why it continues with its present CA although there is a new one."""
    roots: tuple[str, ...] = ()
    """The IDs of the trusted roots."""
    lacking: ProxiesWithoutRoot = ProxiesWithoutRoot()
    """Its proxies that do not trust all of these roots yet."""
    configured: tuple[str, ...] = ()
    """The IDs of the roots that the chain of its CA or the mesh's settings name. No step can remove them."""


class LatestReports(NamedTuple):
    """The reports of the running control planes; if none runs, those of the stopped ones."""

    reports: tuple[Report, ...]
    are_running: bool


class Reports:
    """The reports in one state directory."""

    def __init__(self, state: Path, wall_clock: Callable[[], float], local_name: str = "") -> None:
        """``local_name``: the name of the control plane that writes reports here."""
        self._directory = state / "control-planes"
        self._wall_clock = wall_clock
        self._report_file = self._directory / f"{local_name}.json"
        self._written: Report | None = None
        self._written_at = 0.0

    def write(self, report: Report) -> None:
        """Write the report, or only renew its timestamp.

        Raises:
            ConfigError, OSError: it cannot be written.
        """
        now = self._wall_clock()
        if report == self._written and 0 <= now - self._written_at < REPORT_TTL / 3:
            return
        if self._written is None:
            files.ensure_directory(self._directory)
        if report != self._written or not self._report_file.exists():
            files.write(self._report_file, json.dumps(attrs.asdict(report)).encode())
        self._written, self._written_at = report, now
        files.touch(self._report_file, now)
        for path in self._directory.glob("*.json"):
            # The proxies of a stopped control plane have found another one, or register again when it returns.
            if path != self._report_file and not self._is_alive(path):
                files.remove(path)

    def end(self) -> None:
        """Mark this control plane as stopped. Its last report stays."""
        with contextlib.suppress(OSError):
            files.touch(self._report_file, self._wall_clock() - REPORT_TTL)

    def read(self) -> LatestReports:
        """Read the reports of all control planes.

        Raises:
            UnreadableState: it is unknown which roots the proxies of a running control plane trust.
        """
        found = []
        for path in list_state(self._directory, "*.json"):
            is_alive = self._is_alive(path)
            try:
                if report := load_state(path, Report):
                    found.append((report, is_alive))
            except UnreadableState:
                if is_alive:
                    raise
        alive = tuple(report for report, is_alive in found if is_alive)
        return LatestReports(alive or tuple(report for report, _ in found), bool(alive))

    def _is_alive(self, path: Path) -> bool:
        with contextlib.suppress(FileNotFoundError):
            return -MAX_BACKDATE < self._wall_clock() - path.lstat().st_mtime < REPORT_TTL
        return False


def proxies_without_root(reports: Iterable[Report], root: str) -> ProxiesWithoutRoot:
    """Return the proxies that do not trust a root yet, according to the reports."""
    names: list[str] = []
    others, uninformed = 0, False
    for report in reports:
        if root in report.roots:
            names += report.lacking.names
            others += report.lacking.others
        else:
            uninformed = True
    return ProxiesWithoutRoot(tuple(names[:MAX_LISTED_PROXIES]), others + len(names[MAX_LISTED_PROXIES:]), uninformed)


class RotationRefused(MeshdError):
    """The step would disconnect proxies, or a precondition is missing."""


@attrs.frozen
class RotationSteps:
    """The steps from one root of the mesh to the next. Their state is in the files.

    All of them raise ``ConfigError``, ``IdentityError`` or ``OSError`` if files cannot be used.
    """

    own_ca: OwnCa
    roots: Roots
    reports: Reports

    def prepare(self, *, by_itself: bool = False) -> Successor:
        """Create the next root. It is trusted from now on.

        Raises:
            RotationRefused: there already is one.
        """
        with lock_roots(self.own_ca.state):
            found = self.own_ca.successor()
            if found is not None and by_itself:
                self.own_ca.continue_rotation(found)
                return found
            if found is not None:
                raise RotationRefused(
                    f"a root was already prepared at {utc_text(found.prepared)}: activate it, or let the control "
                    "plane continue with --all"
                )
            successor = self.own_ca.prepare(by_itself=by_itself)
            try:
                self.roots.remember(successor.material.certificate_pem)
            except OSError:
                # No proxy would ever trust this successor, and it would prevent another one.
                self.own_ca.remove_successor()
                raise
            return successor

    def activate(self, *, force: bool = False) -> Successor:
        """Let the prepared root sign.

        Raises:
            RotationRefused: there is none, or some proxies do not trust it yet.
        """
        with lock_roots(self.own_ca.state):
            successor = self.own_ca.successor()
            if successor is None:
                raise RotationRefused("no root is prepared: begin with `meshd ca rotate prepare`")
            if not force and (proxies := self.proxies_without(successor.name)):
                raise RotationRefused(
                    f"some proxies do not trust the new root yet: {proxies}. Wait for them, {FORCE_HINT}"
                )
            present = self.own_ca.read()
            if not (self.own_ca.has_ended() or self.own_ca.is_from_future()):
                before = CertificateAuthority(present, self.own_ca.trust_domain, self.own_ca.wall_clock)
                cross_sign_root(self.roots, before, successor.material.certificate_pem)
            if successor.by_itself:
                for name in {root_id(present.certificate_pem), *self.old_roots()}:
                    self.roots.retire(name)
            self.own_ca.activate(successor)
            if not self.reports.read().are_running:
                # A running control plane also writes this file when it begins to sign.
                files.write(self.own_ca.state / SIGNING_ROOT, successor.material.certificate_pem.encode("ascii"))
            return successor

    def proxies_without(self, name: str) -> ProxiesWithoutRoot:
        """Return the proxies that do not trust a root yet, as far as it is known."""
        reports, alive = self.reports.read()
        if alive or (reports and all(name in report.roots for report in reports)):
            return proxies_without_root(reports, name)
        # No control plane has sent them the root yet.
        return ProxiesWithoutRoot.of(_registered_proxies(self.own_ca.state / "nodes.json"))

    @property
    def is_own(self) -> bool:
        """Whether the mesh signs with its own root."""
        reports, _ = self.reports.read()
        if reports:
            return all(report.source == self.own_ca.kind for report in reports)
        try:
            return self._pinned_root == root_id(self.own_ca.read().certificate_pem)
        except MeshdError:
            return False

    @property
    def signing(self) -> str:
        """The ID of the signing root. Running control planes follow within seconds."""
        return root_id(self.own_ca.read().certificate_pem) if self.is_own else self._pinned_root

    @property
    def _pinned_root(self) -> str:
        """The ID of the root that joining proxies pin."""
        return root_id((files.read(self.own_ca.state / SIGNING_ROOT) or b"").decode("ascii", "replace"))

    def old_roots(self) -> dict[str, str]:
        """Return the former signing roots."""
        successor = self.own_ca.successor()
        keep = {successor.name} if successor else set()
        reports, alive = self.reports.read()
        keep |= {self.signing, *(report.root for report in reports if alive)}
        old = {name: root for name, root in self.roots.remembered().items() if name not in keep}
        if self.is_own:
            return old
        # A root from other files is trusted for some time before it signs.
        return {name: root for name, root in old.items() if self.roots.last_expiry(name) is not None}

    def forget(self, *, force: bool = False) -> tuple[str, ...]:
        """Stop trusting all former signing roots. Return their IDs.

        ``force`` is the step after a theft, so it also replaces the other secrets that can prove any identity.

        Raises:
            RotationRefused: there is none, one would stay trusted, or certificates below one are still in use.
        """
        with lock_roots(self.own_ca.state):
            old = self.old_roots()
            self._check_removable(old)
            if not old:
                raise RotationRefused("there is no old root: only the current one has signed certificates")
            last = max(self.roots.last_expiry(name) or 0.0 for name in old)
            if last > self.own_ca.wall_clock() and not force:
                raise RotationRefused(
                    f"certificates from the old root may be in use until {utc_text(last)}: wait until then, {FORCE_HINT}"
                )
            if force:
                # These come first: the step cannot be repeated without an old root, and its removal starts the reload.
                replace_keys(self.own_ca.state / JWT_DIRECTORY)
                files.remove(self.own_ca.state / JOIN_FILE)
            for name, root in old.items():
                self.drop(name, root)
            return tuple(old)

    def _check_removable(self, old: dict[str, str]) -> None:
        reports, alive = self.reports.read()
        if alive and any(report.root != self.signing for report in reports):
            raise RotationRefused(
                "a control plane still signs with another root: repeat this in ten seconds, or see `meshd ca show`"
            )
        trusted = [root_id(root) for root in self.roots.usable()]
        for name in old:
            if alive and any(name in report.configured for report in reports):
                place = "the files of the CA, and from the extra roots in the mesh's settings"
            elif trusted.count(name) > 1:
                place = f"your own files in {self.roots.directory}"
            else:
                continue
            raise RotationRefused(f"the old root sha256:{name}... would stay trusted: first remove it from {place}")

    def drop(self, name: str, root: str) -> None:
        """Stop trusting one root, and remove its revocation lists."""
        path = self.own_ca.directory / "ca-crl.pem"
        lists = list_blocks((files.read(path) or b"").decode("ascii", "replace"))
        subject = load_certificates(root)[0].subject
        kept = [each for each in lists if x509.load_pem_x509_crl(each.encode("ascii")).issuer != subject]
        if len(kept) < len(lists):
            files.write(path, "\n".join([*kept, ""]).encode("ascii"))
        self.roots.forget(name)


@attrs.frozen
class _StoredProxy:
    name: str


def _registered_proxies(path: Path) -> tuple[str, ...]:
    """Return the proxies that were registered when the last control plane stopped. None of them knows a newer root."""
    proxies = load_state(path, tuple[_StoredProxy, ...], 256 * MIB) or ()
    return tuple(each.name for each in proxies)


@attrs.define(eq=False, repr=False)
class RootRotation:
    """Updates the signing CA and the trusted roots while ``run`` runs."""

    _authority: Authority
    _steps: RotationSteps
    """The steps on the same state directory."""
    _nodes: Iterable[Node]
    """The proxies of this control plane."""
    _leaf_life: float
    """The default lifetime of certificates."""
    _on_change: Callable[[], None]
    """Called when the signing CA or the trusted roots have changed, so that every proxy must be informed."""
    _upstream_problem: Callable[[], str]
    """Returns why the service above the mesh's CA does not sign any more, if there is one."""
    _on_root_removed: Callable[[], None]
    """Called ``PROPAGATION_TIME`` seconds after the removal of a root, to end the connections that it has verified."""
    report: Report = attrs.field(factory=Report, init=False)
    """The present state, as the other control planes receive it."""
    problem: str = attrs.field(default="", init=False)
    """Why the last check has failed."""
    _waits_since: float = attrs.field(default=math.inf, init=False)
    _bundle_version: str = attrs.field(default="", init=False)
    _bundle_since: float = attrs.field(default=math.inf, init=False)
    _removal_due: float = attrs.field(default=math.inf, init=False)

    @property
    def outdated(self) -> ProxiesWithoutRoot:
        """The proxies that have not taken the present roots, lists and bans in time."""
        version, since = self._bundle_version, self._bundle_since
        if version != self._authority.bundle.version or self._authority.wall_clock() < since + PROPAGATION_TIME:
            return ProxiesWithoutRoot()
        return self._without_root(node for node in self._nodes if node.trusts and not node.lost_at)

    async def run(self) -> None:
        """Check regularly, until cancelled."""
        jumps = clock_jumps.count()
        try:
            while True:
                # The time decides which roots and which banned certificates the proxies get.
                refresh = partial(self.refresh, force_reload=jumps != clock_jumps.count())
                jumps = clock_jumps.count()
                try:
                    await self._authority.agreement.settle(refresh)
                except SharedStateUnavailable:
                    # Other control planes may take another step at the same time.
                    refresh(steps=False)
                await clock_jumps.sleep(CHECK_INTERVAL)
        finally:
            self._steps.reports.end()

    def refresh(self, *, force_reload: bool = False, steps: bool = True) -> None:
        """Read changes, and take the step that is due. After an error, the next check tries again.

        Args:
            force_reload: Whether to read everything, even without a visible change.
            steps: Whether to take steps.
        """
        problem = ""
        try:
            if force_reload and self._is_own and isinstance(self._authority.agreement, SingleControlPlane):
                self._steps.own_ca.repair_start()
            if force_reload or self._authority.changed():
                self._reload()
            successor = self._steps.own_ca.successor() if self._is_own else None
            missing = (
                self._without_root(self._nodes) if successor or self._authority.next_signer else ProxiesWithoutRoot()
            )
            before, self.report = self.report, self._report(missing)
            self._follow_roots(before)
            self._steps.reports.write(self.report)
            if steps:
                self._advance(successor)
        except RotationRefused:
            # Another control plane has already taken the step.
            pass
        except (MeshdError, OSError) as error:
            problem = str(error)
            if problem != self.problem:
                log.error(  # noqa: TRY400 - not a bug
                    "the signing CA and the trusted roots cannot be updated; the control plane retries",
                    extra={"error": problem},
                )
        self.problem = problem

    def _follow_roots(self, before: Report) -> None:
        now, version = self._authority.wall_clock(), self._authority.bundle.version
        # A wait of an earlier process begins again. Also, the clock may have been set back.
        self._waits_since = min(self._waits_since, now)
        if version != self._bundle_version or now < self._bundle_since:
            self._bundle_version, self._bundle_since = version, now
        if not set(before.roots) <= set(self.report.roots) or now + PROPAGATION_TIME < self._removal_due < math.inf:
            self._removal_due = now + PROPAGATION_TIME
        elif now >= self._removal_due:
            self._removal_due = math.inf
            self._on_root_removed()

    def _reload(self) -> None:
        """Read everything again, and inform every proxy if something has changed."""
        pending_before = self._authority.next_signer
        if self._authority.reload():
            self._on_change()
        if self._authority.next_signer is not pending_before:
            self._waits_since = self._steps.own_ca.wall_clock()

    @property
    def _is_own(self) -> bool:
        return self._authority.source.kind == self._steps.own_ca.kind

    def _without_root(self, nodes: Iterable[Node]) -> ProxiesWithoutRoot:
        version = self._authority.bundle_version
        return ProxiesWithoutRoot.of(node.key.name for node in nodes if node.trusts != version)

    def _report(self, missing: ProxiesWithoutRoot) -> Report:
        authority = self._authority
        return Report(
            source=authority.source.kind,
            origin=authority.source.origin,
            root=authority.root,
            not_after=authority.signer.not_after,
            problem=authority.problem or self._upstream_problem(),
            roots=tuple(sorted(map(root_id, authority.bundle.roots))),
            lacking=missing,
            configured=tuple(sorted(map(root_id, authority.configured_roots))),
        )

    def _advance(self, successor: Successor | None) -> None:
        authority, steps = self._authority, self._steps
        for name in steps.roots.retired():
            root = steps.roots.remembered().get(name)
            if root is not None and name != authority.root:
                steps.drop(name, root)
                log.info("an old root is no longer trusted", extra={"root": name})
        if self._is_own:
            self._rotate(successor)
        elif authority.next_signer is not None:
            name = root_id(authority.next_signer.bundle.roots[0])
            proxies = steps.proxies_without(name)
            now = steps.own_ca.wall_clock()
            step = external_root_step(now, self._waits_since, self._leaf_life, missing=bool(proxies))
            if step is not Step.NONE:
                _warn_if_forced(step, proxies)
                before = authority.root
                authority.activate()
                if authority.source.kind != "files":
                    # The operator who provides the files also decides how long the old root is trusted.
                    steps.roots.retire(before)
                self._on_change()

    def _rotate(self, successor: Successor | None) -> None:
        """Take the next step from our own root to another."""
        steps, facts = self._steps, self._authority.signer.summary
        proxies = steps.proxies_without(successor.name) if successor else ProxiesWithoutRoot()
        situation = RotationState(
            now=steps.own_ca.wall_clock(),
            begins=facts.not_before,
            ends=facts.not_after,
            leaf_life=self._leaf_life,
            prepared=successor.prepared if successor else None,
            by_itself=successor.by_itself if successor else False,
            untrusted=bool(proxies),
        )
        step = due_step(situation)
        if step in (Step.PREPARE, Step.TAKE_OVER):
            steps.prepare(by_itself=True)
            log.info(
                "a new root certificate is prepared, which will replace the current one",
                extra={"why": "the current root certificate expires soon"},
            )
        elif step is not Step.NONE:
            _warn_if_forced(step, proxies)
            steps.activate(force=True)
        if step is not Step.NONE:
            self._reload()


def _warn_if_forced(step: Step, proxies: ProxiesWithoutRoot) -> None:
    if step is Step.FORCE:
        log.warning("a new root signs now, although some proxies do not trust it yet", extra={"proxies": str(proxies)})


def rotation_steps(state: Path, trust_domain: str, wall_clock: Callable[[], float], name: str = "") -> RotationSteps:
    """The steps of a root rotation in a state directory.

    ``name`` is for a control plane, which reports its progress there.
    """
    return RotationSteps(
        OwnCa(state, trust_domain, wall_clock), Roots(state, wall_clock), Reports(state, wall_clock, name)
    )

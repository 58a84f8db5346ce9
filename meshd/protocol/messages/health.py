"""The results of ``meshd check``, and the rules that the control plane and the command share. Pure.

The control plane judges what only it can see, and returns the lines in ``GET /v1/health``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

import attrs

from meshd.errors import BUG, FAILING_JOB, LOST_OUTPUT, OVERLOAD
from meshd.protocol.messages.problems import (
    EXPIRED_LIST,
    EXPIRING_LIST,
    NEEDED_SERVICE,
    OPTIONAL_SERVICE,
    OWN_LISTENER,
    OWN_PROCESS,
    REFUSED_CALLER,
    REPLACED_ADAPTER,
    STALLING_ADAPTER,
    UNUSED_SETTING,
)
from meshd.protocol.messages.proxy import CertificateStatus
from meshd.text import format_count
from meshd.units import DAYS

OK, WARNING, ERROR = "ok", "warning", "error"
CONTROL, PROXIES, TRAFFIC, HERE = "control plane", "proxies", "requests", "this machine"

MAX_DETAILS: Final = 3

OWN_CERTIFICATE, OWN_STATE = "the mesh certificate", "the state directory"
"""The names under which a proxy reports its own problems, in the place of a resource."""

RESTART_PERIOD: Final = 15.0
"""Seconds for which a part may be missing before this is a problem. A restart takes less time."""

EXPIRES_SOON: Final = 14 * DAYS
"""As ``EXPIRY_WARNING_PERIOD`` in ``certs/tls/served.py``, which loads ``cryptography``."""

_PLURAL_VERBS: Final = {"is": "are", "has": "have", "does": "do"}


class Check(StrEnum):
    """The subject of a line. It is the label ``check`` of the metric ``meshd_control_check_state``."""

    CONTROL_PLANES = "control_planes"
    CA = "ca"
    SIGNER = "signer"
    STATE_DIRECTORY = "state_directory"
    SHARED_STATE = "shared_state"
    STORE = "store"
    ETCD_MEMBERS = "etcd_members"
    REGISTRIES = "registries"
    TRUST_DOMAINS = "trust_domains"
    WEBHOOKS = "webhooks"
    CONSOLE = "console"
    CONFIGURATION = "configuration"
    PROXIES = "proxies"
    NODE_CAPTURE = "node_capture"
    CONTAINERS = "containers"
    ROOTS = "roots"
    DEPENDENCIES = "dependencies"
    SERVED_CERTIFICATES = "served_certificates"
    REQUESTS = "requests"
    PROCESSES = "processes"
    ROLLOUTS = "rollouts"


REPAIR_SERVICE: Final = "check that the service is running, and that the proxies can reach its address"
REPORT_BUG: Final = "their logs have the traceback; please report it with `meshd bug-report`"
RENEW_LIST: Final = "replace it with a current list from the CA"
OUTAGES: Final = {
    BUG: (Check.PROCESSES, WARNING, "hit a bug in meshd in the last 10 minutes", REPORT_BUG),
    FAILING_JOB: (
        Check.PROCESSES,
        ERROR,
        "have a job that keeps failing, so policies or certificates may be out of date",
        f"restart them; {REPORT_BUG}",
    ),
    LOST_OUTPUT: (Check.PROCESSES, WARNING, "drop log lines", "check the process or disk that receives their output"),
    OVERLOAD: (
        Check.PROCESSES,
        WARNING,
        "were overloaded in the last minute",
        "fix the named destination, or add memory, CPU or instances",
    ),
    STALLING_ADAPTER: (
        Check.PROCESSES,
        WARNING,
        "were stalled by a Python filter in the last 10 minutes",
        "set `threaded: true` in the Adapter, so that other requests do not wait for its code",
    ),
    REPLACED_ADAPTER: (
        Check.PROCESSES,
        WARNING,
        "replaced the process of a Python filter several times in the last 10 minutes",
        "read the proxy's log, and check the filter's memory use and the timeouts of its libraries",
    ),
    UNUSED_SETTING: (Check.PROCESSES, WARNING, "ignore a flag or variable", "correct or remove it, and restart them"),
    REFUSED_CALLER: (
        Check.REQUESTS,
        WARNING,
        "refuse callers without a certificate, because mutual TLS is STRICT",
        "give these callers a sidecar, or set this port to PERMISSIVE",
    ),
    NEEDED_SERVICE: (
        Check.DEPENDENCIES,
        ERROR,
        "cannot use a service that they need to check requests",
        REPAIR_SERVICE,
    ),
    OPTIONAL_SERVICE: (Check.DEPENDENCIES, WARNING, "cannot use a service, and continue without it", REPAIR_SERVICE),
    EXPIRING_LIST: (Check.PROXIES, WARNING, "have a revocation list that needs renewal", RENEW_LIST),
    EXPIRED_LIST: (
        Check.PROXIES,
        ERROR,
        "refuse all certificates of a CA whose revocation list has expired",
        RENEW_LIST,
    ),
    OWN_PROCESS: (Check.PROXIES, ERROR, "have a process that is not serving traffic", "read the logs of the proxies"),
    OWN_LISTENER: (Check.PROXIES, ERROR, "have a closed listener", "read their logs, and restart them"),
}
"""The line for each kind of outage that processes report. These problems are not about the configuration."""


@attrs.frozen
class Line:
    """The result of one check."""

    part: str
    """``control plane``, ``proxies``, ``requests`` or ``this machine``."""
    state: str
    """``ok``, ``warning`` or ``error``."""
    text: str
    details: tuple[str, ...] = ()
    """The affected proxies, and the reason. A workload does not get the details about the control plane."""
    hint: str = attrs.field(default="", metadata={"key": "mend"})
    check: str = ""
    """A ``Check``; "" for a line that only the command has."""


@attrs.frozen
class HealthResponse:
    """``GET /v1/health``. ``at``: the control plane's time, in seconds since the epoch."""

    at: float
    lines: tuple[Line, ...] = ()
    covered: tuple[str, ...] = ()
    """The messages of the findings that have a line of their own."""
    silent: tuple[str, ...] = ()
    """For a workload: the names of the proxies with its identity that stopped without unregistering."""
    restarted: bool = False
    """Whether the control plane has just started, so that running proxies may not have connected again yet."""
    changed: bool = False
    """Whether the configuration has just changed. A proxy that polls another control plane reports this only later."""


def first_details(details: Sequence[str]) -> tuple[str, ...]:
    """The first details, and the number of the others."""
    omitted = len(details) - MAX_DETAILS
    return (*details[:MAX_DETAILS], *((f"and {omitted} more",) if omitted > 0 else ()))


def label(check: Check, lines: Iterable[Line]) -> Iterator[Line]:
    """Yield the lines with their subject."""
    return (attrs.evolve(line, check=check.value) for line in lines)


def report(part: str, state: str, text: str, problems: Iterable[str], hint: str) -> Iterator[Line]:
    """Yield a line if there are problems. Empty texts are no problems."""
    if details := tuple(filter(None, problems)):
        yield Line(part, state, text, first_details(details), hint)


class Predicate(NamedTuple):
    """The end of a sentence such as "2 of 5 proxies ...", in the singular and in the plural."""

    one: str
    many: str

    def about(self, count: int, total: int, noun: str = "proxy", plural: str = "proxies") -> str:
        """The whole sentence."""
        return f"{count} of {format_count(total, noun, plural)} {self.one if count == 1 else self.many}"


def predicate(verb: str, rest: str) -> Predicate:
    """A predicate in which only the verb depends on the number. ``verb``: its singular."""
    return Predicate(f"{verb} {rest}", f"{_PLURAL_VERBS.get(verb, verb)} {rest}")


class _CertificateGroup(NamedTuple):
    """Certificates that share a line. The details have the exact problem and the fix of each one."""

    text: Predicate
    hint: str


_ORDER_HINT: Final = "`meshd cert list` shows the ACME orders; fix the cause, then run `meshd cert retry`"
_RENEW_HINT: Final = "put a renewed certificate into the Secret or file; proxies load it without a restart"
_DETAILS_HINT: Final = "apply the fix that is shown for each certificate"
_ORDER_PENDING: Final = _CertificateGroup(
    predicate("has", "not been issued yet"), "wait for the ACME order; `meshd cert list` shows its state"
)
_ORDER_FAILED: Final = _CertificateGroup(predicate("could", "not be issued"), _ORDER_HINT)
_NOT_RENEWED: Final = _CertificateGroup(predicate("has", "not been renewed"), _ORDER_HINT)
_EXPIRED_ORDER: Final = _CertificateGroup(predicate("has", "expired without a renewal"), _ORDER_HINT)
_NOT_LOADED: Final = _CertificateGroup(predicate("is", "missing or cannot be loaded"), _DETAILS_HINT)
_EXPIRED: Final = _CertificateGroup(predicate("has", "expired"), _RENEW_HINT)
_EXPIRING: Final = _CertificateGroup(Predicate("expires soon", "expire soon"), _RENEW_HINT)
_FAILING: Final = _CertificateGroup(Predicate("causes TLS errors", "cause TLS errors"), _DETAILS_HINT)
_AT_RISK: Final = _CertificateGroup(predicate("may", "cause TLS errors"), _DETAILS_HINT)


def _group_of(status: CertificateStatus, now: float) -> _CertificateGroup:
    """Uses only fields that older control planes also send."""
    is_automatic, is_error = not status.name.startswith(("Secret ", "file ")), status.state == ERROR
    if not status.expiry:
        if is_automatic:
            return _ORDER_FAILED if is_error else _ORDER_PENDING
        return _NOT_LOADED if is_error else _AT_RISK
    if is_error:
        if status.expiry >= now:
            return _FAILING
        return _EXPIRED_ORDER if is_automatic else _EXPIRED
    if is_automatic:
        return _NOT_RENEWED
    return _EXPIRING if now <= status.expiry < now + EXPIRES_SOON else _AT_RISK


def check_served_certificates(certificates: Sequence[CertificateStatus], now: float, more: int = 0) -> Iterator[Line]:
    """Check the certificates for clients outside the mesh. ``more``: the number of others, of which none is worse."""
    total = len(certificates) + more
    for state in (ERROR, WARNING):
        groups: dict[_CertificateGroup, list[str]] = {}
        for each in certificates:
            if each.state == state:
                detail = f"{each.name}: {'; '.join(filter(None, (each.problem, each.fix)))}"
                groups.setdefault(_group_of(each, now), []).append(detail)
        for group, details in groups.items():
            text = group.text.about(len(details), total, "server certificate", "server certificates")
            is_partial = more and certificates[-1].state == state
            yield from report(PROXIES, state, f"at least {text}" if is_partial else text, details, group.hint)
    if certificates and all(each.state == OK for each in certificates):
        success_text = "is valid" if total == 1 else "are all valid"
        yield Line(PROXIES, OK, f"{format_count(total, 'certificate')} for clients outside the mesh {success_text}")


RECENT_PERIOD: Final = 60.0
"""Older requests do not count, in seconds."""
SAMPLE_SIZE: Final = 20
"""With this number of requests, older ones do not count. So the result follows a change quickly."""
MIN_FAILURES: Final = 3
ERROR_THRESHOLD: Final = 0.9
WARNING_THRESHOLD: Final = 0.25
"""The shares of failed requests for an error and for a warning."""


@attrs.frozen
class RecentRequests:
    """The last requests to one service or workload."""

    target: str
    requests: int
    failed: int
    cause: str = ""
    refused: int = 0
    """The requests of callers in the mesh that got the status 401, 403 or 429."""
    external: bool = False
    """Whether the target is outside the mesh. Its failure is only a warning."""
    hanging: int = 0
    """The open requests without a response. They are not part of ``requests``."""
    has_success: bool = True
    """Whether a request had a good outcome (``outcomes.py``)."""

    @property
    def state(self) -> str:
        """``ok``, ``warning`` or ``error``, by the failed requests."""
        if self.failed < max(MIN_FAILURES, WARNING_THRESHOLD * self.requests):
            return OK
        return ERROR if self.failed >= ERROR_THRESHOLD * self.requests and not self.external else WARNING


def check_requests(targets: Sequence[RecentRequests], tap: str) -> Iterator[Line]:
    """Check whether requests succeed. ``tap``: the command that lists them."""
    for state, share in ((ERROR, "all or nearly all"), (WARNING, "many")):
        failing = [
            f"{each.target}: {each.failed} of the last {each.requests} failed: {each.cause}"
            for each in targets
            if each.state == state
        ]
        text = f"{share} requests to {format_count(len(failing), 'service')} fail"
        hint = f"`{tap} --since 2m` lists them, and `meshd why` explains one"
        yield from report(TRAFFIC, state, text, failing, hint)
    refused = [each.target for each in targets if each.refused == each.requests >= MIN_FAILURES]
    text = f"all requests to {format_count(len(refused), 'service')} are refused with status 401, 403 or 429"
    yield from report(TRAFFIC, WARNING, text, refused, f"`{tap} --since 2m` shows the policy or the limit")
    unproven = [each for each in targets if not each.has_success]
    hanging = [each.target for each in unproven if each.hanging >= SAMPLE_SIZE and each.state == OK]
    text = f"the requests to {format_count(len(hanging), 'service')} get no response"
    yield from report(TRAFFIC, WARNING, text, hanging, "check the application, and give its routes a timeout")
    if refused or hanging or any(each.state != OK for each in targets):
        return
    if succeeding := len(targets) - len(unproven):
        yield Line(TRAFFIC, OK, f"the recent requests to {format_count(succeeding, 'service')} succeed")
    # A service may exist to redirect, and a scanner may be the only client of another.
    text = (
        f"no success was observed at {format_count(len(unproven), 'service')}, only redirects, errors or open requests"
    )
    yield from report(TRAFFIC, OK, text, (each.target for each in unproven), "")

"""Judges the certificates that proxies serve to clients outside the mesh. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from meshd.control.health.lines import Predicate, predicate, report
from meshd.protocol.messages.health import ERROR, OK, PROXIES, WARNING, Line
from meshd.protocol.messages.proxy import CertificateStatus
from meshd.text import format_count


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
    is_error = status.state == ERROR
    if not status.expiry:
        if status.automatic:
            return _ORDER_FAILED if is_error else _ORDER_PENDING
        return _NOT_LOADED if is_error else _AT_RISK
    if is_error:
        if status.expiry >= now:
            return _FAILING
        return _EXPIRED_ORDER if status.automatic else _EXPIRED
    if status.automatic:
        return _NOT_RENEWED
    return _EXPIRING if status.expires_soon else _AT_RISK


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

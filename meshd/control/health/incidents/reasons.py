"""Finds the reason that proxies give most often for the bad calls of a service, and words it. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from meshd.control.graph.builder import DELAYED, REQUESTS
from meshd.control.graph.reasons import reasons_in
from meshd.control.health.incidents.measures import Comparison, Kind
from meshd.protocol.messages import outcomes
from meshd.protocol.messages.graph import NOT_SENT
from meshd.protocol.messages.reasons import (
    AUTHORIZATION,
    DENIALS,
    EARLY_END,
    GRPC_PREFIX,
    PASSWORD,
    PROXY_PREFIX,
    SERVER_END,
    TOKEN,
)

_TEXTS: Final = {
    AUTHORIZATION: "an authorization policy denied them",
    TOKEN: "their token was missing or not accepted",
    PASSWORD: "their password was missing or not accepted",
    "UH": "it had no healthy instance (UH)",
    "UF": "the connection to it or the TLS handshake failed (UF)",
    "UO": "a limit of a connection pool was reached (UO)",
    "NR": "no route matched (NR)",
    "NC": "the destination of their route does not exist (NC)",
    "UT": "the timeout of their route passed (UT)",
    "SI": "no data arrived within the idle timeout (SI)",
    "UC": "it closed the connection without a complete response (UC)",
    "UR": "it reset the connection or the stream (UR)",
    "UPE": "its response was not valid HTTP (UPE)",
    "DI": "fault injection delayed them (DI)",
    "FI": "fault injection aborted them (FI)",
    "RL": "a rate limit or quota refused them (RL)",
    "RLSE": "the rate limit service failed (RLSE)",
    "UAEX": "the external authorizer denied them or failed (UAEX)",
    "OM": "a proxy was overloaded (OM)",
    "DF": "its name could not be resolved (DF)",
}
_TEXTS_AT_SERVER: Final = {
    "UF": "its sidecar could not connect to the application (UF)",
    "UC": "its application closed the connection without a complete response (UC)",
}
_KINDS_OF_OUTCOMES: Final = {
    outcomes.FAILED: Kind.FAILED,
    outcomes.REFUSED: Kind.REJECTED,
    outcomes.REJECTED: Kind.REJECTED,
    outcomes.REDIRECTED: Kind.REDIRECTED,
}
_REJECTIONS: Final = frozenset((*DENIALS, "NR", "RL", "DPE"))
_WITH_ANY_STATUS: Final = frozenset(("FI", "UAEX"))


class Reason(NamedTuple):
    """A reason of ``protocol/messages/reasons.py``; "" if it is unknown."""

    word: str = ""
    calls: float = 0.0
    is_from_server: bool = False
    """Whether the service's own sidecars have reported it."""

    @property
    def is_response(self) -> bool:
        """Whether it is only the status that a server has sent."""
        return self.word.removeprefix(GRPC_PREFIX).isdigit()

    @property
    def is_timeout(self) -> bool:
        """Whether the proxy of a caller has stopped waiting."""
        return self.word in ("UT", "SI")

    @property
    def is_before_application(self) -> bool:
        """Whether the calls have not reached the application, so that no service behind it can be the cause."""
        return self.word in NOT_SENT or self.word in DENIALS or self.word.startswith(PROXY_PREFIX)

    @property
    def may_be_silence(self) -> bool:
        """Whether the calls may have been sent to an instance that has not responded."""
        return self.word in ("", "UF", "UC", "UR", "UT", "SI")

    @property
    def text(self) -> str:
        word = self.word
        if self.is_response:
            server = "its application" if self.is_from_server else "it"
            return f"{server} responded with {word.replace(GRPC_PREFIX, 'gRPC status ')}"
        if word.startswith(PROXY_PREFIX):
            return f"a proxy responded with {word.removeprefix(PROXY_PREFIX)} itself"
        if self.is_from_server and word in _TEXTS_AT_SERVER:
            return _TEXTS_AT_SERVER[word]
        return _TEXTS.get(word, f"proxies reported the response flag {word}" if word else "")


def main_reason(sent: Comparison, served: Comparison) -> Reason:
    """Return the reason that has risen most. ``sent`` and ``served``: the reports of the callers, and of the service."""
    if sent.measure.kind is Kind.SLOW:
        delayed = sent.calls[DELAYED]
        return Reason("DI", delayed) if delayed > max(0.0, sent.excess) / 2 else Reason()
    of_callers, of_server = _most_risen(sent), _most_risen(served)
    # A caller cannot tell whether a status is from the application or from its sidecar.
    is_unexplained = of_callers.is_response or of_callers.calls < of_server.calls / 4
    if is_unexplained and of_server.word and of_server.calls >= of_callers.calls / 2:
        return of_server._replace(is_from_server=True)
    return of_callers


def _most_risen(comparison: Comparison) -> Reason:
    usual = reasons_in(comparison.usual_calls.counters)
    ratio = comparison.calls[REQUESTS] / max(1, comparison.usual_calls[REQUESTS])
    risen = Reason()
    for word, count in sorted(reasons_in(comparison.calls.counters).items()):
        increase = count - usual.get(word, 0) * ratio
        if increase > risen.calls and _fits(word, comparison.measure.kind):
            risen = Reason(word, increase)
    return risen


def _fits(word: str, kind: Kind) -> bool:
    """Whether calls with this reason are bad in this way."""
    status = word.removeprefix(PROXY_PREFIX)
    if status.isdigit():
        return _KINDS_OF_OUTCOMES.get(outcomes.request_outcome(int(status))) is kind
    if word.startswith(GRPC_PREFIX):
        return _KINDS_OF_OUTCOMES.get(outcomes.request_outcome(200, int(word.removeprefix(GRPC_PREFIX)))) is kind
    if word in _WITH_ANY_STATUS:
        return kind in (Kind.FAILED, Kind.REJECTED)
    if word in ("DI", "DC", EARLY_END, SERVER_END):
        return False
    return kind is (Kind.REJECTED if word in _REJECTIONS else Kind.FAILED)

"""Each request that a ``RunningProxy`` serves must have one of the results that the dry run predicts.

The proxy only notes its requests. The dry runs follow after the test, so they change neither its logs nor its
measurements. ``_is_describable`` and ``_is_unpredictable`` say what a dry run cannot know. No test is exempt.
If a new filter fails this check, give it an ``explain`` method that decides, or that records an uncertain step.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

import attrs
import pytest

from meshd.analysis.explain.decision import Decision, Verdict
from meshd.analysis.explain.hops import decide_all
from meshd.analysis.explain.request import WEB_ALPN, Call, Protocol, Tls
from meshd.errors import ResponseFlag
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.http.replies import grpc_status_of
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.reasons import bound_host
from meshd.proxy.upstream.instances import InstanceDestination, OutsideDestination

MAX_REQUESTS = 64
"""The different requests of one test that are compared. A dry run takes about a millisecond."""
MAX_HEAD_SIZE = 8192
"""Tests of memory limits send larger heads, and expect that nothing keeps them."""

_FLAGS_OF_CONFIGURATION = {
    ResponseFlag.NO_ROUTE,
    ResponseFlag.NO_CLUSTER,
    ResponseFlag.FAULT_INJECTED,
    ResponseFlag.DELAY_INJECTED,
}
"""All other flags report a state or a failure: of a limit, a server, an authorizer, the client or the proxy."""
_DETAILS_OF_OTHER_INPUTS = (
    # The issuer's keys, and the time.
    "jwt_authn_access_denied{Jwks",
    "jwt_authn_access_denied{Jwt_verification",
    "jwt_authn_access_denied{Jwt_is_expired",
    "jwt_authn_access_denied{Jwt_not_yet",
    # The users of a password, which are a secret.
    "basic_auth_unavailable",
    # A shared count, or an adapter, that cannot be reached.
    "quota_unknown",
    "mixer_unavailable",
    # The body.
    "request_payload_too_large",
)


@attrs.frozen
class Question:
    """The input of a dry run."""

    snapshot: Snapshot = attrs.field(eq=id, repr=False)
    direction: Direction
    call: Call


@attrs.frozen
class Result:
    """What a proxy has done with a request."""

    is_forwarded: bool
    is_replaced: bool
    """Whether a filter has replaced the response of a server."""
    status: int
    grpc_status: int
    cluster: str
    authority: str
    target: str
    flags: tuple[str, ...]
    detail: str
    location: str
    reason: str = attrs.field(eq=False)


WATCHED: dict[tuple[Question, Result], None] = {}
"""The requests of the running test. ``conftest.py`` compares them at its end."""


class WatchedExchanges(dict):
    """Replaces ``Backlog.running``. An exchange enters it before any change of its request, and leaves it at its end."""

    def __setitem__(self, exchange, _):
        is_watched = len(WATCHED) < MAX_REQUESTS and isinstance(exchange, ProxyExchange) and _is_describable(exchange)
        super().__setitem__(exchange, _question(exchange) if is_watched else None)

    def __delitem__(self, exchange):
        if (question := self.pop(exchange)) and not _is_forwarded_from_new_location(exchange):
            WATCHED[question, _result(exchange)] = None


def _is_forwarded_from_new_location(exchange: ProxyExchange) -> bool:
    """With ingress-nginx, an earlier response may have chosen that location. A build need not have the feature."""
    return exchange.attempts > 0 and any(kind.__name__ == "NginxRequest" for kind in exchange._states or ())


def _is_describable(exchange: ProxyExchange) -> bool:
    """Whether a snapshot and a ``Call`` contain all that the proxy knows when the request begins."""
    info, head, limits = exchange.connection, exchange.request, exchange.runtime.limits
    text = b"".join((head.raw, head.target, head.authority, *head.headers.lines))
    return not (
        len(text) > MAX_HEAD_SIZE
        or not text.isascii()
        # The snapshot lacks the services that are loaded on demand.
        or exchange.config.services is not None
        # Flags of the proxy, and the programs on its machine.
        or not (limits.refuse_misdirected and limits.connect)
        or (info.captured and exchange.manager.chain.local_only is not None)
        # The connection in a tunnel selects its own listener. Its requests are compared.
        or (head.method == b"CONNECT" and exchange.manager.http.route_by_port)
        # A call has no PROXY protocol header, no port of --bind or of its own, and no earlier DNS query.
        or info.direct is not None
        or bound_host(info.listener)
        or (info.direction is Direction.INBOUND and info.listener != VIRTUAL_INBOUND)
        or isinstance(info.local, OutsideDestination | InstanceDestination)
    )


def _is_unpredictable(result: Result, decisions: tuple[Decision, ...]) -> bool:
    """Whether something else than the configuration and the request head has decided."""
    if any(step.is_uncertain for decision in decisions for step in decision.steps):
        # The dry run says so itself.
        return True
    if result.is_forwarded:
        # A failure comes after all decisions, so it excuses none of them. But a session keeps its endpoint at any weight.
        return any(each.session and result.cluster in {share.cluster for share in each.shares} for each in decisions)
    return not _FLAGS_OF_CONFIGURATION.issuperset(result.flags) or result.detail.startswith(_DETAILS_OF_OTHER_INPUTS)


def _question(exchange: ProxyExchange) -> Question:
    info, head = exchange.connection, exchange.request
    protocol = Protocol.HTTP2 if head.version == "HTTP/2" else Protocol.HTTP
    call = Call(
        head.method.decode(),
        head.authority.decode(),
        head.target.decode(),
        info.destination_port,
        info.local.host,
        _sent_headers(head),
        protocol,
        client=info.peer.host,
    )
    if info.tls:
        call = attrs.evolve(
            call,
            tls=Tls.MTLS if info.mtls else Tls.TLS,
            sni=info.server_name,
            # The connection keeps only the chosen protocol, and not the client's offer.
            alpn=exchange.manager.chain.match.application_protocols or WEB_ALPN[protocol],
            peer=info.principal and f"spiffe://{info.principal}",
        )
    config = exchange.config
    return Question(config.isolation.apply(config.snapshot), info.direction, call)


def _sent_headers(head: RequestHead) -> tuple[tuple[str, str], ...]:
    """The headers as the client has written them, as far as the codec keeps them."""
    if head.raw:
        items = Headers(head.raw.partition(b"\r\n")[2].removesuffix(b"\r\n")).items()
    else:
        upgrade = ((b"connection", b"upgrade"), (b"upgrade", head.upgrade)) if head.upgrade else ()
        items = (*head.headers.items(), *upgrade)
    return tuple((_text(name.lower()), _text(value)) for name, value in items if name.lower() != b"host")


def _result(exchange: ProxyExchange) -> Result:
    head, response_headers = exchange.request, exchange.response_headers
    location = response_headers.get(b"location") if response_headers is not None else None
    is_forwarded = exchange.attempts > 0 and not exchange.answered_by
    return Result(
        is_forwarded=is_forwarded,
        is_replaced=exchange.responded is not None and not is_forwarded,
        status=exchange.status,
        grpc_status=exchange.grpc_status if exchange.grpc else -1,
        cluster=exchange.cluster,
        authority=_text(head.authority),
        target=_text(head.target),
        flags=tuple(exchange.flags),
        detail=exchange.detail,
        location=_text(location or b""),
        reason=exchange.reason,
    )


def _text(value: bytes) -> str:
    return value.decode("utf-8", "backslashreplace")


def _differences(call: Call, result: Result, decision: Decision) -> Iterator[str]:
    """The parts of a prediction that the result does not have."""
    if result.is_forwarded:
        predicted = _forwarding(call, decision)
    elif result.is_replaced:
        predicted = {"is_replaced": decision.verdict is Verdict.ALLOW}
    elif result.grpc_status >= 0:
        status = decision.grpc_status if decision.grpc_status >= 0 else grpc_status_of(decision.status)
        predicted = {"grpc_status": status, "is_forwarded": decision.verdict is Verdict.ALLOW}
    else:
        predicted = {"status": decision.status, "is_forwarded": decision.verdict is Verdict.ALLOW}
        if decision.location:
            predicted["location"] = decision.location
    for name, value in predicted.items():
        if getattr(result, name) != value:
            yield f"{name} {value!r}"


def _forwarding(call: Call, decision: Decision) -> dict[str, object]:
    if decision.verdict is Verdict.NO_HEALTHY_UPSTREAM:
        # A request can wait for the first endpoint of a cluster, but not for the cluster itself.
        return {"cluster": decision.cluster, "is_forwarded": ResponseFlag.NO_CLUSTER not in decision.flags}
    return {
        "is_forwarded": decision.verdict is Verdict.ALLOW,
        "cluster": decision.cluster,
        "authority": decision.rewritten.host or call.authority,
        "target": decision.rewritten.path or call.target,
    }


def disagreement(question: Question, result: Result) -> str:
    """How a result differs from all outcomes of the dry run; "" if it is one of them."""
    # The compiler sorts the clusters, but tests that build a snapshot themselves do not.
    snapshot = attrs.evolve(
        question.snapshot, clusters=tuple(sorted(question.snapshot.clusters, key=attrgetter("name")))
    )
    decisions = decide_all(snapshot, question.direction, question.call)
    differences = [", ".join(_differences(question.call, result, decision)) for decision in decisions]
    if not all(differences) or _is_unpredictable(result, decisions):
        return ""
    lines = [str(question), f"the proxy: {result}"]
    for decision, difference in zip(decisions, differences, strict=True):
        lines.append(f"the dry run: {decision.verdict} ({decision.reason}) with {difference}")
    return "\n  ".join(lines)


def check_agreement() -> None:
    """Compare the requests in ``WATCHED``, and release them."""
    problems = [problem for question, result in WATCHED if (problem := disagreement(question, result))]
    WATCHED.clear()
    if problems:
        pytest.fail("\n".join(("the dry run disagrees with the proxy:", *problems[:5])), pytrace=False)

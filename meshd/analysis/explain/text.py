"""The text output of `meshd explain`: for each proxy, the steps in their order, and the line of configuration that decides. Pure.

Each hop is a list of lines: a mark, a label, a text, and its file and line. ``>`` marks the deciding step, ``-`` a
rule that did not match, and ``?`` a step that only a proxy can decide.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from textwrap import shorten
from typing import Any, Final

import attrs

from meshd.analysis.explain.decision import (
    SERVED_VERDICTS,
    Decision,
    DecisionStep,
    DestinationShare,
    EjectedEndpoint,
    Verdict,
)
from meshd.analysis.explain.hops import Explanation, Hop, Outcome
from meshd.analysis.explain.request import Call
from meshd.grouping import grouped
from meshd.net.http.h2.frames import error_code_name
from meshd.protocol.snapshot.filters import Fault
from meshd.protocol.snapshot.matches import Direction, Percent
from meshd.protocol.snapshot.names import CALLER_HEADER, SPECIAL, cluster_text
from meshd.protocol.snapshot.route import RetryPolicy, Session
from meshd.text import first_names, printable

MAX_ALIGNED_WIDTH: Final = 76
"""Texts up to this length have their file and line in one column."""

MAX_MISMATCHES: Final = 8
"""The maximum number of lines of one kind that did not match. The output counts the rest."""

LABELS: Final = {
    "chain": "filter chain",
    "tls": "TLS",
    "route_config": "routes",
    "virtual_host": "virtual host",
    "virtual_service": "rules",
    "authorization": "policy",
    "tracing": "traces",
}
"""The steps whose label is not their own name."""
VERBOSE_ONLY_STEPS: Final = frozenset({"chain"})
"""Kinds whose mismatches appear only with -v, because they say little about the configuration."""

LIMIT_LABELS: Final = {
    "max_connections": "connections",
    "max_pending_requests": "requests waiting for a connection",
    "max_requests": "requests",
    "max_retries": "retries",
}

USUAL_HEADERS: Final = frozenset(
    {
        "x-request-id",
        CALLER_HEADER,
        "x-forwarded-proto",
        "x-forwarded-for",
        "x-envoy-external-address",
        "x-envoy-original-path",
        "x-envoy-original-host",
    }
)
"""Headers that every request gets, or that only repeat another line."""

MESH_SERVER_NAME: Final = re.compile(r", server name 'outbound_\.[^']*'")
"""Every connection inside the mesh has such a server name, derived from the cluster's name."""

MAX_CONNECTION_TEXT_LENGTH: Final = 72
"""In characters. -v shows the whole text."""

MAX_HEADER_LENGTH: Final = 256
"""In characters."""

DENYING_STEPS: Final = frozenset({"authorization", "filter", "path", "request"})
"""The steps that can refuse a call."""


BOLD, DIM, BOLD_GREEN, BOLD_RED = "1", "2", "1;32", "1;31"


@attrs.frozen
class Line:
    """One line of a hop. ``mark``: ``>`` decides, ``-`` did not match, ``?`` is unchecked, "" for others."""

    label: str
    text: str
    file: str = ""
    mark: str = ""


@attrs.frozen
class TextStyle:
    """Escape sequences for colors, or none."""

    colour: bool = False

    def paint(self, text: str, code: str) -> str:
        """Text in a colour of the terminal."""
        return f"\x1b[{code}m{text}\x1b[0m" if self.colour and text else text


def explanation_text(explanation: Explanation, *, verbose: bool = False, colour: bool = False) -> str:
    """The complete text, without a line break at its end."""
    style = TextStyle(colour)
    first = explanation.hops[0]
    lines = [style.paint(f"{first.call.method} {printable(first.call.url)}", BOLD), ""]
    lines += [_verdict_text(explanation, style)]
    rows = _outcome_rows(explanation)
    shown = rows if verbose else rows[:MAX_MISMATCHES]
    lines += [f"   {row['percent']:>5.4g} %  {row['result']}: {row['text']}" for row in shown]
    if len(shown) < len(rows):
        lines.append(f"   and {len(rows) - len(shown)} more (-v shows them)")
    for number, hop in enumerate(explanation.hops, 1):
        lines += ["", f"{number}. {printable(str(hop.view))}"]
        lines += [f"   {style.paint(f'({printable(note)})', DIM)}" for note in hop.notes]
        lines += _format_table(list(_hop_lines(hop, verbose=verbose)), style)
    return "\n".join(lines)


def explanation_rows(explanation: Explanation, *, verbose: bool = False) -> dict[str, Any]:
    """An explanation as plain data for a web page: the sentence, and the lines of each hop."""
    hops = [
        {
            "proxy": printable(str(hop.view)),
            "notes": [printable(note) for note in hop.notes],
            "lines": [attrs.asdict(line) for line in _hop_lines(hop, verbose=verbose)],
        }
        for hop in explanation.hops
    ]
    return {"outcome": _summary_sentence(explanation), "outcomes": _outcome_rows(explanation), "hops": hops}


def _outcome_rows(explanation: Explanation) -> list[dict[str, Any]]:
    """The outcomes with their shares, beginning with the worst; none if all have the same result."""
    if _percent_of_result(explanation) is None:
        return []
    same = grouped(((_result_label(each), each.served, _way_text(each)), each.percent) for each in explanation.outcomes)
    return [
        {"percent": round(sum(percents), 4), "result": result, "served": served, "text": text}
        for (result, served, text), percents in same.items()
    ]


def _percent_of_result(explanation: Explanation) -> float | None:
    """The share of the calls that have the worst result; None if all have it."""
    same = [each for each in explanation.outcomes if _result_label(each) == _result_label(explanation)]
    return sum(each.percent for each in same) if len(same) <= len(explanation.others) else None


def _way_text(outcome: Outcome) -> str:
    place = f"at the {outcome.deciding.view}"
    if outcome.is_injected:
        return printable(f"an injected fault {place}")
    is_forwarded = outcome.verdict is Verdict.ALLOW and outcome.deciding.view.mode is not Direction.INBOUND
    parts = (cluster_text(outcome.destination) if outcome.destination else "", "" if is_forwarded else place)
    return printable(", ".join(filter(None, parts)))


def _result_label(outcome: Outcome) -> str:
    if outcome.unknown or not outcome.status:
        return outcome.result
    if outcome.grpc_status >= 0:
        return f"{outcome.result} with gRPC status {outcome.grpc_status}"
    return f"{outcome.result} {outcome.status}"


def _verdict_text(explanation: Explanation, style: TextStyle) -> str:
    colour = BOLD if explanation.unknown else BOLD_GREEN if explanation.served else BOLD_RED
    percent = _percent_of_result(explanation)
    share = "" if percent is None else f" for {percent:.4g} % of the calls"
    return f"{style.paint(_result_label(explanation) + share, colour)}: {_summary_sentence(explanation)}"


def _summary_sentence(explanation: Explanation) -> str:
    outcome = printable(explanation.reason) or _result_text(explanation)
    has_unchecked_steps = explanation.served and explanation.unknown and explanation.destination not in SPECIAL
    return f"{outcome}, if the unchecked steps allow it" if has_unchecked_steps else outcome


def _result_text(explanation: Explanation) -> str:
    decision = explanation.deciding.decision
    match decision.verdict:
        case Verdict.REDIRECT:
            return f"to {printable(decision.location)}"
        case Verdict.DIRECT_RESPONSE:
            return f"this proxy responds itself{f' with {printable(decision.body[:80])!r}' if decision.body else ''}"
    decision = explanation.hops[0].decision
    shares = [each for each in decision.shares if each.percent]
    if len(shares) > 1:
        return "it goes to " + " or ".join(f"{cluster_text(each.cluster)} ({each.percent:g} %)" for each in shares)
    return f"it goes to {cluster_text(decision.cluster)}"


def _format_table(lines: list[Line], style: TextStyle) -> list[str]:
    label_width = max((len(line.label) for line in lines), default=0)
    text_width = max((len(line.text) for line in lines if line.file and len(line.text) <= MAX_ALIGNED_WIDTH), default=0)
    return [_format_row(line, label_width, text_width, style) for line in lines]


def _format_row(line: Line, label_width: int, text_width: int, style: TextStyle) -> str:
    text = line.text.ljust(text_width) if line.file else line.text
    row = f" {line.mark or ' '} {line.label.ljust(label_width)}  {text}"
    location = f"  {line.file}" if line.file else ""
    if line.mark == "-":
        return style.paint(f"{row}{location}".rstrip(), DIM)
    if line.mark == ">":
        return f"{style.paint(row.rstrip() if not location else row, BOLD)}{location}"
    return f"{row}{location}".rstrip()


def _hop_lines(hop: Hop, *, verbose: bool) -> Iterator[Line]:
    decision = hop.decision
    deciding = _deciding_step_index(decision)
    mismatches: dict[str, int] = {}
    for index, step in enumerate(decision.steps):
        if not (step.matched or step.is_uncertain) and index != deciding:
            mismatches[step.at] = mismatches.get(step.at, 0) + 1
            if not verbose and (step.at in VERBOSE_ONLY_STEPS or mismatches[step.at] > MAX_MISMATCHES):
                if mismatches[step.at] == MAX_MISMATCHES + 1 and step.at not in VERBOSE_ONLY_STEPS:
                    hidden = sum(each.at == step.at and not each.matched for each in decision.steps) - MAX_MISMATCHES
                    yield Line("", f"and {hidden} more that do not match (-v shows them)", mark="-")
                continue
        yield _step_line(step, deciding=index == deciding, verbose=verbose)
        if step.at == "chain" and step.matched and decision.route_config:
            yield Line("routes", decision.route_config)
    if decision.verdict is Verdict.NO_ROUTE:
        yield Line("no route", decision.reason, mark=">")
    if decision.verdict is Verdict.ALLOW:
        yield from _upstream_lines(decision, hop.call, verbose=verbose)
    else:
        yield from _fault_lines(decision)
        if decision.mtls.because:
            yield _mtls_line(decision)
        yield from _response_header_lines(decision)


def _deciding_step_index(decision: Decision) -> int:
    """The deciding step: the matching rule, or the step that ended the call; -1 if another line shows it."""
    steps = decision.steps
    if decision.verdict is Verdict.NO_ROUTE:
        return -1
    if decision.verdict in SERVED_VERDICTS:
        kinds = {"route", "virtual_host"} if decision.route_config else {"chain", "tls", "tcp"}
        return max((index for index, step in enumerate(steps) if step.matched and step.at in kinds), default=-1)
    if decision.verdict is Verdict.DENY:
        return max((index for index, step in enumerate(steps) if step.at in DENYING_STEPS), default=-1)
    return max((index for index, step in enumerate(steps) if not step.matched), default=-1)


def _mark(step: DecisionStep) -> str:
    if step.is_uncertain:
        return "?"
    return "" if step.matched else "-"


def _step_line(step: DecisionStep, *, deciding: bool, verbose: bool) -> Line:
    mark = ">" if deciding else _mark(step)
    reason = printable(step.because)
    block = f" match {step.match}" if step.match > 0 else ""
    match step.at:
        case "route":
            rule = f"rule {step.rule}" if step.resource else "default rule"
            resource = f" ({step.resource})" if deciding and step.resource else ""
            return Line(f"{rule}{block}", f"{reason}{resource}", step.file, mark)
        case "tls" | "tcp" if step.resource:
            return Line(f"{step.at} rule {step.rule}{block}", f"{reason} ({step.resource})", step.file, mark)
        case "authorization":
            name = f"{step.resource} rule {step.rule}: " if step.resource else ""
            return Line(LABELS[step.at], f"{name}{reason}", step.file, mark)
    name = "" if step.name in SPECIAL and reason else printable(step.name)
    if step.at == "chain" and step.matched and not verbose:
        reason = shorten(MESH_SERVER_NAME.sub("", reason), MAX_CONNECTION_TEXT_LENGTH, placeholder=" ...")
    text = f"{name}: {reason}" if name and reason else name or reason
    return Line(LABELS.get(step.at, step.at), text, step.file, mark)


def _upstream_lines(decision: Decision, call: Call, *, verbose: bool) -> Iterator[Line]:
    if decision.rollout:
        yield Line("rollout", printable(decision.rollout))
    if len(decision.shares) > 1:
        yield from (Line("weight", f"{each.percent:g} % {each.cluster}") for each in decision.shares)
    if decision.endpoints and not decision.preferences:
        yield Line("endpoints", first_names(decision.endpoints, 100 if verbose else 5))
    if decision.limits.breakers():
        yield Line("limits", _limits_text(decision.limits.breakers()))
    for index, each in enumerate(decision.preferences):
        addresses = first_names(each.endpoints, 100 if verbose else 3)
        location = f" in {printable(each.locality)}" if each.locality else ""
        text = f"{addresses}{location}: {printable(each.because)}"
        yield Line("" if index else "endpoints", text, mark="" if each.used else "-")
    for address, network in decision.gateways:
        yield Line("gateway", f"{address} is a gateway to the network {printable(network)}, and forwards mutual TLS")
    yield from (Line("ejected", _ejection_text(each), mark="-" if each.by else "") for each in decision.ejected)
    if decision.mtls.mode:
        yield _mtls_line(decision)
    if decision.rewritten.path:
        yield Line("path", f"rewritten to {printable(decision.rewritten.path)}")
    if decision.rewritten.host:
        yield Line("host", f"rewritten to {printable(decision.rewritten.host)}")
    yield from _fault_lines(decision)
    if decision.timeout:
        yield Line("timeout", f"{decision.timeout:g} s, retries included")
    if decision.retry is not None:
        yield Line("retries", retries_text(decision.retry))
    yield from (Line("mirrored", _mirror_text(each)) for each in decision.mirrors)
    if decision.session is not None:
        yield Line("session", _session_text(decision.session))
    yield from _header_lines(decision, call, verbose=verbose)


def _ejection_text(ejected: EjectedEndpoint) -> str:
    """The proxies that have ejected an endpoint, the reason, and the duration."""
    others = f"{ejected.others} other {'proxy' if ejected.others == 1 else 'proxies'}" if ejected.others else ""
    ejected_by = (
        f"by {first_names(ejected.by, 3)}{f' and {others}' if others else ''}"
        if ejected.by
        else f"not here, but by {others}"
    )
    return printable(f"{ejected.endpoint} {ejected_by}, after {ejected.because}, for {ejected.seconds} s more")


def _limits_text(breakers: Mapping[str, int | float]) -> str:
    """The limits of concurrent requests to the cluster. Above them, this proxy responds with 503."""
    parts = [f"{max_items} {LIMIT_LABELS[name]}" for name, max_items in breakers.items() if name in LIMIT_LABELS]
    if "retry_percent" in breakers:
        parts.append(f"{breakers['retry_percent']:g} % retries, but at least {breakers['least_retries']}")
    return f"concurrently at most {', '.join(parts)}"


def _mtls_line(decision: Decision) -> Line:
    mtls = decision.mtls
    mode = f"{mtls.mode}: " if mtls.mode else ""
    return Line("mTLS", f"{mode}{printable(mtls.because)}", mtls.file)


def _fault_lines(decision: Decision) -> Iterator[Line]:
    if decision.fault is not None:
        yield from (Line("fault", text) for text in fault_texts(decision.fault))


def _percent_text(percent: Percent) -> str:
    return f"{percent.per_million / 10_000:g} % of requests"


def fault_texts(fault: Fault) -> Iterable[str]:
    """The injected faults, one sentence for each."""
    if fault.delay is not None:
        mean = " on average" if fault.delay.exponential else ""
        yield f"{_percent_text(fault.delay.percent)} wait {fault.delay.seconds:g} s{mean}"
    if fault.abort is not None and fault.abort.http2_error >= 0:
        yield f"{_percent_text(fault.abort.percent)} are reset here (HTTP/2's {error_code_name(fault.abort.http2_error)})"
    elif fault.abort is not None:
        status = fault.abort.http_status if fault.abort.http_status >= 0 else f"gRPC status {fault.abort.grpc_status}"
        yield f"{_percent_text(fault.abort.percent)} get {status} here"


def retries_text(retry: RetryPolicy | None) -> str:
    """The number of retries, and their conditions."""
    if retry is None or not retry.attempts:
        return "none"
    timeout = f", {retry.per_try_timeout:g} s for each attempt" if retry.per_try_timeout else ""
    codes = [str(code) for code in retry.status_codes]
    pause = f", after at least {retry.min_interval:g} s" if retry.min_interval else ""
    return f"{retry.attempts}, on {', '.join((*retry.conditions, *codes))}{timeout}{pause}"


def _mirror_text(share: DestinationShare) -> str:
    lost = f"; the copies are lost: {share.missing}" if share.missing else ""
    return f"to {share.cluster}, {share.percent:g} %{lost}"


def _session_text(session: Session) -> str:
    carrier = f"the cookie {printable(session.cookie)}" if session.cookie else f"the header {printable(session.header)}"
    lifetime = f", for {session.lifetime:g} s" if session.lifetime else ""
    return f"uses the same endpoint again by {carrier}{lifetime}"


def _header_lines(decision: Decision, call: Call, *, verbose: bool) -> Iterator[Line]:
    if verbose:
        yield from (Line("header", f"{name}: {_shorten_value(value)}") for name, value in decision.headers)
    elif decision.route_config:
        received, sent = set(call.headers), set(decision.headers)
        for name, value in decision.headers:
            if (name, value) not in received and name not in USUAL_HEADERS:
                yield Line("request", f"{name}: {_shorten_value(value)}")
        for name in dict.fromkeys(name for name, _ in call.headers):
            if not any(name == each for each, _ in sent):
                yield Line("request", f"{name} is removed")
    yield from _response_header_lines(decision)


def _shorten_value(value: str) -> str:
    """The value of a header. Tokens are shortened, because they are long."""
    text = printable(value)
    return text if len(text) <= MAX_HEADER_LENGTH else f"{text[:MAX_HEADER_LENGTH]}..."


def _response_header_lines(decision: Decision) -> Iterator[Line]:
    """The changes of the response headers."""
    operations = decision.response_headers
    yield from (Line("response", f"{name} is removed") for name in operations.remove)
    yield from (Line("response", f"{name} is set to {printable(value)!r}") for name, value in operations.set)
    yield from (Line("response", f"{name}: {printable(value)!r} is added") for name, value in operations.add)
    for state, lines in (("present", operations.set_if_present), ("missing", operations.add_if_absent)):
        yield from (
            Line("response", f"{name} is set to {printable(value)!r} if it is {state}") for name, value in lines
        )

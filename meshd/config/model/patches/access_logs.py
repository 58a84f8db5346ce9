"""Translates ``access_log`` of a connection manager or a TCP proxy into further targets of the access log. Pure.

Source: ``envoy/config/accesslog/v3/accesslog.proto``. Its filters become CEL expressions, as in a Telemetry.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Final

from meshd.config.kinds.fields import thaw
from meshd.config.model.patches.effects import AddedLog, Effect, SettingsTranslator
from meshd.config.model.patches.filters.fields import header_matches
from meshd.config.model.patches.values import Message
from meshd.policy.checks import expression_error, log_format_error
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind
from meshd.protocol.snapshot.root import AccessLog, LogTarget

_ENVOY_FORMAT: Final = (
    '[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% '
    '%BYTES_RECEIVED% %BYTES_SENT% %DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% "%REQ(X-FORWARDED-FOR)%" '
    '"%REQ(USER-AGENT)%" "%REQ(X-REQUEST-ID)%" "%REQ(:AUTHORITY)%" "%UPSTREAM_HOST%"\n'
)
_STREAMS: Final = ("StdoutAccessLog", "StderrAccessLog")
_STREAM_FILES: Final = ("/dev/stdout", "/dev/stderr")
_OPERATORS: Final = {"EQ": "==", "GE": ">=", "LE": "<=", "NE": "!="}
_METHODS: Final = {MatchKind.PREFIX: "startsWith", MatchKind.SUFFIX: "endsWith", MatchKind.REGEX: "matches"}


def _read(config: Message) -> Iterator[Effect]:
    for entry in config.messages("access_log"):
        entry.ignore("name")
        logger = entry.typed()
        kind = logger.type.rpartition(".")[2]
        if kind == "FileAccessLog":
            # The author of an EnvoyFilter may have no right to write files on the machine of the proxy.
            if logger.text("path") not in _STREAM_FILES:
                logger.refuse("path", "with a file other than /dev/stdout (use a Telemetry resource)")
        elif kind not in _STREAMS:
            entry.refuse("typed_config", "with this access log (use a Telemetry resource)")
        form = logger.message("log_format")
        settings = _format(logger, form)
        if error := log_format_error(settings):
            entry.refuse("typed_config", f"with this format ({error})")
        condition = _condition(entry.message("filter")) if entry.has("filter") else "true"
        if error := expression_error(condition):
            entry.refuse("filter", f"with this value ({error})")
        yield AddedLog(LogTarget("", settings.encoding, settings.layout, form.flag("omit_empty_values"), condition))


def _format(logger: Message, form: Message) -> AccessLog:
    form.ignore("content_type")
    # These formatters only add operators, and the check of the format finds those that meshd does not have.
    form.ignore("formatters")
    for message, name in ((form, "json_format"), (logger, "json_format"), (logger, "typed_json_format")):
        if message.has(name):
            return AccessLog(encoding="JSON", layout=json.dumps(thaw(message.raw(name)), default=str))
    text = form.message("text_format_source").text("inline_string") or form.text("text_format") or logger.text("format")
    return AccessLog(layout=text or _ENVOY_FORMAT)


def _condition(message: Message) -> str:
    for name, operator in (("and_filter", " && "), ("or_filter", " || ")):
        if message.has(name):
            return f"({operator.join(map(_condition, message.message(name).messages('filters')))})"
    if message.has("status_code_filter"):
        return "(has(response.code) ? response.code : 0) {} {}".format(*_comparison(message, "status_code_filter"))
    if message.has("duration_filter"):
        return 'request.duration {} duration("{}ms")'.format(*_comparison(message, "duration_filter"))
    if message.has("header_filter"):
        matches = header_matches((message.message("header_filter").message("header"),))
        return f"({' && '.join(_header(message, each) for each in matches)})"
    if message.has("extension_filter"):
        message.message("extension_filter").ignore("name")
        return f"({message.message('extension_filter').typed().text('expression')})"
    # Only Envoy's filter for health checks marks requests as such, and Istio does not use it.
    if not message.message("not_health_check_filter").present:
        message.refuse_unread("filter", "in the filter of an access log")
    return "true"


def _comparison(message: Message, name: str) -> tuple[str, int]:
    comparison = message.message(name).message("comparison")
    value = comparison.message("value")
    value.ignore("runtime_key")
    return _OPERATORS[comparison.choice("op", _OPERATORS, "EQ")], value.integer("default_value")


def _header(message: Message, header: HeaderMatch) -> str:
    match, name = header.match, json.dumps(header.name)
    if match.ignore_case or header.treat_missing_as_empty:
        message.refuse("header_filter", "with ignore_case or treat_missing_header_as_empty")
    value = json.dumps(f"^(?:{match.value})$" if match.kind is MatchKind.REGEX else match.value)
    test = f"{name} in request.headers"
    if match.kind is not MatchKind.PRESENT:
        comparison = f".{_METHODS[match.kind]}({value})" if match.kind in _METHODS else f" == {value}"
        test += f" && request.headers[{name}]{comparison}"
    return f"{'!' if header.invert else ''}({test})"


ACCESS_LOG: Final = SettingsTranslator(
    _read,
    "`access_log` to the standard output, as text or JSON, with filters for the status, duration, headers and CEL",
)

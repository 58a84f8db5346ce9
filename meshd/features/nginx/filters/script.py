"""Runs the directives ``if``, ``set``, ``return``, ``rewrite`` and ``break`` of one location or host. Pure.

Source: https://nginx.org/en/docs/http/ngx_http_rewrite_module.html
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from itertools import groupby
from operator import itemgetter
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.features.nginx.filters.content_types import content_type_of
from meshd.features.nginx.filters.request import NginxRequest
from meshd.features.nginx.filters.variables import ABSOLUTE, Names, Template, compile_text, encode_controls
from meshd.net.address import is_ip_literal
from meshd.policy.cidr import compile_blocks
from meshd.protocol.snapshot.matching import host_of
from meshd.protocol.snapshot.nginx import Branch, Lookup, Statement
from meshd.protocol.snapshot.pcre import find_groups
from meshd.protocol.snapshot.regex import MatchLimitError
from meshd.request.exchange import Reply

REDIRECTS: Final = frozenset((301, 302, 303, 307, 308))
CLOSING: Final = frozenset((408, 444, 499))
"""With these statuses, nginx closes the connection without a response."""
MAX_VALUE_SIZE: Final = 64 * 1024
"""Bytes of a variable or a new path. Each statement could double them."""
_NO_ADDRESS: Final = "255.255.255.255"
"""``geo`` looks this up for a text that is no address."""
_CANCEL: Final = 8
"""The error code of HTTP/2."""
_IN_REDIRECT: Final = re.compile(rb"\?.*|%3F(.*)|%([0-9A-F]{2})|%[0-9A-F].?|%(.?)", re.IGNORECASE | re.DOTALL)


@attrs.define
class Outcome:
    """The result of a script."""

    reply: Reply | None = None
    reroutes: bool = False
    """The path has changed, and the gateway must select the route again."""
    stopped: bool = False
    """The later directives of the location do not run."""
    branch: int = -1
    """The index of the last branch with a fulfilled condition."""
    is_final: bool = False
    """No error page replaces the reply."""
    has_content: bool = False
    """The reply has the content that ``return`` names, and is no error or redirect of nginx itself."""
    has_rewritten: bool = False
    is_deferred: bool = False
    """The script runs only after the checks of access (``limit_except``)."""


Action = Callable[[NginxRequest, Outcome], None]


class Script:
    """The compiled branches.

    Raises (when created):
        ConfigError: a pattern or a template is invalid.
    """

    def __init__(self, branches: Iterable[Branch], names: Names, resource: str, *, relative: bool = False) -> None:
        self._names = names
        self._resource = resource
        self._relative = relative
        self._branches = tuple(
            (_condition(each, names) if each.value else None, tuple(map(self._action, each.statements)))
            for each in branches
        )

    def run(self, request: NginxRequest) -> Outcome:
        outcome = Outcome()
        for index, (holds, actions) in enumerate(self._branches):
            if holds is not None:
                if not holds(request, outcome):
                    continue
                outcome.branch = index
            for action in actions:
                action(request, outcome)
                if outcome.stopped or outcome.reply is not None:
                    return outcome
        return outcome

    def _action(self, statement: Statement) -> Action:
        match statement.action:
            case "set":
                return self._set(statement)
            case "return" | "redirect":
                return self._return(statement)
            case "rewrite":
                return self._rewrite(statement)
            case "preflight":
                return self._preflight
            case "break":
                return _break
        raise ConfigError(f"the directive {statement.action} is not supported")

    def _set(self, statement: Statement) -> Action:
        template = _compile_value(statement.value, self._names)

        def assign(request: NginxRequest, outcome: Outcome) -> None:
            value = request.variables[statement.subject] = template(request, outcome)
            if len(value) > MAX_VALUE_SIZE:
                outcome.reply = self._too_long()

        return assign

    def _return(self, statement: Statement) -> Action:
        status = int(statement.subject)
        redirects = status in REDIRECTS or statement.action == "redirect"
        template = compile_text(statement.value, self._names)
        default_type = statement.flag.encode() or b"text/html"
        reason = statement.refusal or f"a snippet of {self._resource} sends this response (return)"
        is_exempt = compile_blocks(statement.exempt)

        def respond(request: NginxRequest, outcome: Outcome) -> None:
            if (statement.exempt and is_exempt(request.address)) or (statement.external_only and request.is_internal):
                return
            if redirects:
                outcome.reply = self.redirect(request, status, template(request))
                return
            body = b"" if status in (204, 304) else template(request)
            reset = _CANCEL if status in CLOSING and not statement.value else -1
            outcome.is_final = bool(statement.refusal) or reset >= 0
            outcome.has_content = (bool(statement.value) or status < 400) and not statement.refusal
            content_type = request.response_headers.get(b"content-type") or content_type_of(request.uri) or default_type
            headers = ((b"content-type", content_type),) if outcome.has_content else ()
            outcome.reply = Reply(status, body, headers, detail="direct_response", reason=reason, reset=reset)

        return respond

    def _preflight(self, _request: NginxRequest, outcome: Outcome) -> None:
        reason = f"{self._resource} responds to OPTIONS (enable-cors)"
        outcome.reply, outcome.has_content = Reply(204, detail="cors_response", reason=reason), True

    def _rewrite(self, statement: Statement) -> Action:
        find, flag = find_groups(statement.subject), statement.flag
        redirects = flag in ("redirect", "permanent") or statement.value.startswith(ABSOLUTE)
        text, keeps_args = statement.value.removesuffix("?"), not statement.value.endswith("?")
        path, has_args, args = (text, "?" in text, "") if redirects else text.partition("?")
        new_path = compile_text(path, self._names, encodes_groups=redirects)
        new_args = compile_text(args, self._names, encodes_groups=True)

        def rewrite(request: NginxRequest, outcome: Outcome) -> None:
            groups = find(request.uri)
            request.groups = groups or ()
            if groups is None:
                return
            uri, old_args = new_path(request), request.args if keeps_args else b""
            query = new_args(request) + (b"&" if has_args and old_args else b"") + old_args
            request.is_internal = outcome.has_rewritten = True
            if len(uri) + len(query) > MAX_VALUE_SIZE:
                outcome.reply = self._too_long()
            elif redirects:
                url = _IN_REDIRECT.sub(_decode_in_redirect, uri) + (b"?" if query and not has_args else b"") + query
                outcome.reply = self.redirect(request, 301 if flag == "permanent" else 302, url)
            else:
                request.uri, request.args = uri, query
                outcome.reroutes, outcome.stopped = flag != "break", bool(flag)
                if not uri:
                    reason = f"a rewrite of {self._resource} has created an empty path"
                    outcome.reply = Reply(500, b"Internal Server Error", detail="invalid_path", reason=reason)

        return rewrite

    def redirect(self, request: NginxRequest, status: int, url: bytes) -> Reply:
        """The response with this URL."""
        location = encode_controls(url if self._relative else absolute_url(request, url)).strip(b" \t")
        reason = f"{self._resource} redirects this request"
        return Reply(status, headers=((b"location", location),), detail="direct_response", reason=reason)

    def _too_long(self) -> Reply:
        reason = f"a snippet of {self._resource} has created a value of more than {MAX_VALUE_SIZE} bytes"
        return Reply(500, b"Internal Server Error", detail="value_too_long", reason=reason)


def absolute_url(request: NginxRequest, url: bytes) -> bytes:
    """A path gets the scheme and the host of the request."""
    return b"%b://%b%b" % (request.exchange.request.scheme, host_of(request.http_host), url) if url[:1] == b"/" else url


def _decode_in_redirect(match: re.Match[bytes]) -> bytes:
    """Up to the query, nginx decodes the visible characters after ``%``, and drops invalid codes."""
    if match[1] is not None:
        return b"?" + match[1]
    if match[2] is not None:
        code = int(match[2], 16)
        return bytes((code,)) if ord("%") < code < 0x7F else match[0]
    return match[0] if match[0].startswith(b"?") else match[3] or b""


def _compile_value(text: str, names: Names) -> Callable[[NginxRequest, Outcome], bytes]:
    """In ``set`` and ``if``, nginx encodes the groups until the first rewrite of the script."""
    plain = compile_text(text, names)
    encoded = compile_text(text, names, encodes_groups=True) if re.search(r"\$\{?[1-9]", text) else plain
    return lambda request, outcome: (plain if outcome.has_rewritten else encoded)(request)


def _break(_request: NginxRequest, outcome: Outcome) -> None:
    outcome.reroutes, outcome.stopped = False, True


def _condition(branch: Branch, names: Names) -> Callable[[NginxRequest, Outcome], bool]:
    value, negated = compile_text(branch.value, names), branch.negated
    if not branch.operator:
        return lambda request, _outcome: value(request) not in (b"", b"0")
    if branch.operator == "=":
        operand = _compile_value(branch.operand, names)
        return lambda request, outcome: (value(request) == operand(request, outcome)) != negated
    find = find_groups(branch.operand)

    def matches(request: NginxRequest, _outcome: Outcome) -> bool:
        groups = find(value(request))
        request.groups = groups or ()
        return (groups is not None) != negated

    return matches


def compile_lookup(lookup: Lookup, names: Names) -> Template:
    """The function that computes the variable of a ``map`` or a ``geo``."""
    source, default = compile_text(lookup.source, names), compile_text(lookup.default, names)
    texts = {text.encode(): compile_text(value, names) for text, value in lookup.texts}
    patterns = [(find_groups(pattern), compile_text(value, names)) for pattern, value in lookup.patterns]
    blocks = [
        (compile_blocks(block for block, _ in group), compile_text(value, names))
        for value, group in groupby(lookup.blocks, itemgetter(1))
    ]

    def look_up(request: NginxRequest) -> bytes:
        # Without a source, geo reads the current address, and not the first value of $remote_addr.
        key = request.address.encode() if blocks and lookup.source == "$remote_addr" else source(request)
        if len(key) > MAX_VALUE_SIZE:
            raise MatchLimitError(f"the key for ${lookup.name} has more than {MAX_VALUE_SIZE} bytes")
        if template := texts.get(key.lower()):
            return template(request)
        for find, template in patterns if key else ():
            if (groups := find(key)) is not None:
                request.groups = groups
                return template(request)
        address = key.decode("latin-1")
        address = address if is_ip_literal(address) else _NO_ADDRESS
        return next((template for contains, template in blocks if contains(address)), default)(request)

    return look_up

"""Runs the directives ``if``, ``set``, ``return``, ``rewrite`` and ``break`` of one location or host. Pure.

Source: https://nginx.org/en/docs/http/ngx_http_rewrite_module.html
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import groupby
from operator import itemgetter
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.net.address import is_ip_literal
from meshd.policy.cidr import compile_blocks
from meshd.policy.nginx.request import NginxRequest
from meshd.policy.nginx.variables import ABSOLUTE, Names, Template, compile_target, compile_text, compile_url
from meshd.protocol.snapshot.matching import decoded_path, host_of
from meshd.protocol.snapshot.nginx import Branch, Lookup, Statement
from meshd.protocol.snapshot.pcre import find_groups
from meshd.protocol.snapshot.regex import MatchLimitError
from meshd.request.exchange import Reply

REDIRECTS: Final = frozenset((301, 302, 303, 307, 308))
CLOSE: Final = 444
"""With this status, nginx closes the connection without a response."""
MAX_VALUE_SIZE: Final = 64 * 1024
"""Bytes of a variable or a new path. Each statement could double them."""
_NO_ADDRESS: Final = "255.255.255.255"
"""``geo`` looks this up for a text that is no address."""
_CANCEL: Final = 8
"""The error code of HTTP/2."""
_TYPES: Final = {
    b"css": b"text/css",
    b"html": b"text/html",
    b"js": b"application/javascript",
    b"json": b"application/json",
    b"txt": b"text/plain",
    b"xml": b"text/xml",
}
"""The extensions in nginx's ``mime.types`` for which snippets return a text."""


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
    of_server: bool = False
    """The reply comes from the ``server`` block, before the location runs."""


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
                if not holds(request):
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
            case "break":
                return _break
        raise ConfigError(f"the directive {statement.action} is not supported")

    def _set(self, statement: Statement) -> Action:
        template = compile_text(statement.value, self._names)

        def assign(request: NginxRequest, outcome: Outcome) -> None:
            value = request.variables[statement.subject] = template(request)
            if len(value) > MAX_VALUE_SIZE:
                outcome.reply = self._too_long()

        return assign

    def _return(self, statement: Statement) -> Action:
        status = int(statement.subject)
        redirects = status in REDIRECTS or statement.action == "redirect"
        template = (compile_url if redirects else compile_text)(statement.value, self._names)
        default_type = statement.flag.encode() or b"text/html"
        reason = statement.refusal or f"a snippet of {self._resource} sends this response (return)"
        is_exempt = compile_blocks(statement.exempt)

        def respond(request: NginxRequest, outcome: Outcome) -> None:
            if (statement.exempt and is_exempt(request.address)) or (statement.external_only and request.rewrites):
                return
            if redirects:
                outcome.reply = self.redirect(request, status, template(request))
                return
            body = b"" if status in (204, 304) else template(request)
            reset = _CANCEL if status == CLOSE and not statement.value else -1
            headers = ((b"content-type", _content_type(request) or default_type),) if body else ()
            outcome.reply = Reply(status, body, headers, detail="direct_response", reason=reason, reset=reset)
            outcome.is_final = bool(statement.value) or status == CLOSE
            outcome.has_content = (bool(statement.value) or status < 400) and not statement.refusal

        return respond

    def _rewrite(self, statement: Statement) -> Action:
        find, flag = find_groups(statement.subject), statement.flag
        redirects = flag in ("redirect", "permanent") or statement.value.startswith(ABSOLUTE)
        template = compile_target(statement.value, self._names, redirects=redirects)

        def rewrite(request: NginxRequest, outcome: Outcome) -> None:
            exchange = request.exchange
            groups = find(decoded_path(exchange.request.path))
            request.groups = groups or ()
            if groups is None:
                return
            target = template(request)
            if len(target) > MAX_VALUE_SIZE:
                outcome.reply = self._too_long()
            elif redirects:
                outcome.reply = self.redirect(request, 301 if flag == "permanent" else 302, target)
            else:
                exchange.original_path = exchange.original_path or exchange.request.target
                exchange.request.target = (target if target.startswith(b"/") else b"/" + target).replace(b"#", b"%23")
                outcome.reroutes, outcome.stopped = flag != "break", bool(flag)

        return rewrite

    def redirect(self, request: NginxRequest, status: int, url: bytes) -> Reply:
        """The response with this URL. A path gets the scheme and the host of the request."""
        if url.startswith(b"/") and not self._relative:
            url = b"%b://%b%b" % (request.exchange.request.scheme, host_of(request.http_host), url)
        reason = f"{self._resource} redirects this request"
        return Reply(status, headers=((b"location", url),), detail="direct_response", reason=reason)

    def _too_long(self) -> Reply:
        reason = f"a snippet of {self._resource} has created a value of more than {MAX_VALUE_SIZE} bytes"
        return Reply(500, b"Internal Server Error", detail="value_too_long", reason=reason)


def _content_type(request: NginxRequest) -> bytes | None:
    return _TYPES.get(request.exchange.request.path.rpartition(b".")[2].lower())


def _break(_request: NginxRequest, outcome: Outcome) -> None:
    outcome.reroutes, outcome.stopped = False, True


def _condition(branch: Branch, names: Names) -> Callable[[NginxRequest], bool]:
    value, negated = compile_text(branch.value, names), branch.negated
    if not branch.operator:
        return lambda request: value(request) not in (b"", b"0")
    if branch.operator == "=":
        operand = compile_text(branch.operand, names)
        return lambda request: (value(request) == operand(request)) != negated
    find = find_groups(branch.operand)

    def matches(request: NginxRequest) -> bool:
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
        key = source(request)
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

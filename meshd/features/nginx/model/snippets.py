"""Translates the directives of snippets to the settings of locations. Pure.

A directive without a translation is unsupported. If it protects (``support.py``), the innermost block around it refuses its
requests.

Source: https://nginx.org/en/docs/dirindex.html, and the README of the module headers-more.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
from itertools import chain
from operator import attrgetter
from typing import Any, Final

import attrs

from meshd.config.model.unsupported.ingress import RefusalScope
from meshd.config.model.unsupported.parts import REFUSAL_BODY, REFUSAL_STATUS, accepts_unenforced, refusal_reason
from meshd.errors import ConfigError
from meshd.features.nginx.filters.variables import ABSOLUTE, compile_text, is_builtin, normalize_variables
from meshd.features.nginx.model.annotations import CIPHERS, Annotations, parse_size
from meshd.features.nginx.model.lookups import DEFINITIONS, defined_variable
from meshd.features.nginx.model.protections import may_refuse
from meshd.features.nginx.model.support import DIRECTIVES, UNKNOWN, Support
from meshd.features.nginx.model.syntax import Directive, library_hint, parse_directives, parse_time, read_pattern, walk
from meshd.policy.cidr import read_block
from meshd.policy.headers.edits import FRAMING
from meshd.protocol.snapshot.nginx import (
    ADDED_STATUSES,
    CONSTANTS,
    Branch,
    ErrorRedirect,
    HeaderChange,
    MethodRules,
    Replacement,
    Statement,
)
from meshd.text import printable

MAX_SUBSTITUTED_SIZE: Final = 4096
"""Characters of the text that ``sub_filter`` searches (nginx's limit for a parameter)."""

_OVERRIDDEN_DIRECTIVE: Final = re.compile(
    r"(?:proxy|grpc)_set_header|proxy_(?:connect|send|read)_timeout|proxy_http_version"
    r"|proxy_next_upstream\w*|proxy_cookie_(?:path|domain)|port_in_redirect"
)
"""Each location of the controller has these, so it inherits none from its server. Other locations have no backend."""
_TEMPLATE_VARIABLE: Final = re.compile(
    r"proxy_(?:host|\w*upstream_name)|\w*ssl_redirect|preserve_trailing_slash|limit_rate|target|auth_cookie"
)
"""The controller reads these variables."""
_DESCRIPTIVE_VARIABLE: Final = re.compile(
    r"\$\{?(?:geoip2?_\w+|opentelemetry_\w+|opentracing_\w+|hostname|nginx_version|pid|time_local|request_(?:time|length)"
    r"|connection(?:_requests)?|proxy_upstream_name|server_addr)\b\}?"
)
"""The gateway lacks these. They prove no identity, so a request header with one of them is only removed."""
_EARLY_STATUSES: Final = frozenset((413, 494, 495, 496, 497))
"""The gateway sends these errors before any ``error_page`` applies."""
_LISTEN_PORT: Final = re.compile(r"(?:.*:)?(?!(?:80|442|443|8080|8443)$)[0-9]+")
"""An address at which the controller does not serve Ingresses."""
_SUBREQUEST_VARIABLE: Final = re.compile(r"\$\{?(?:(?:document_)?uri\b|args\b|arg_|query_string\b)")
_USUAL_HEADERS: Final = {
    "upgrade": ("$http_upgrade", "websocket"),
    "connection": ("upgrade", "$connection_upgrade", "$http_connection", "keep-alive", ""),
    "host": ("$host", "$http_host", "$best_http_host"),
}
"""The gateway sends these values anyway."""
_COOKIE_COPY: Final = re.compile(
    r"""(?>\s*if ngx\.var\.(\w+) ~= "" then\s+ngx\.header\["Set-Cookie"\] = "[\w.-]+=" \.\. ngx\.var\.\1"""
    r""" \.\. ngx\.var\.auth_cookie:match\("\(; \.\*\)"\)\s+end)++\s*"""
)
"""The guide of oauth2-proxy copies the parts of a large cookie. The gateway passes all cookies of the service."""
_COOKIE_FLAG: Final = re.compile(r"(no)?(secure|httponly|samesite)(?:=(strict|lax|none))?")
_NAMED_GROUP: Final = re.compile(r"\(\?P?[<'](\w+)[>']")
_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,253}")
_SWITCHES: Final = (
    "absolute_redirect",
    "grpc_intercept_errors",
    "grpc_ssl_server_name",
    "gzip",
    "ignore_invalid_headers",
    "proxy_intercept_errors",
    "proxy_ssl_server_name",
    "real_ip_recursive",
    "sub_filter_last_modified",
    "sub_filter_once",
    "underscores_in_headers",
)


class Level(Enum):
    """The block in which a snippet stands."""

    HTTP = "http"
    SERVER = "server"
    LOCATION = "location"
    AUTH = "auth"
    """The location that sends the request of ``auth-url``."""
    SNIPPET_LOCATION = "snippet location"
    """A location that the snippet defines."""
    IF = "if"


@attrs.frozen
class Snippet:
    """The effects of the directives in one block."""

    variables: tuple[str, ...] = ()
    guards: tuple[Branch, ...] = ()
    """They run before the scripts of all snippets of a location, so that no ``break`` skips them."""
    script: tuple[Branch, ...] = ()
    address_rules: tuple[tuple[str, str], ...] = ()
    input_headers: tuple[tuple[str, str], ...] = ()
    request_headers: tuple[tuple[str, str], ...] = ()
    grpc_headers: tuple[tuple[str, str], ...] = ()
    hidden_headers: tuple[str, ...] = ()
    grpc_hidden_headers: tuple[str, ...] = ()
    response_headers: tuple[HeaderChange, ...] = ()
    replacements: tuple[Replacement, ...] = ()
    cookie_flags: tuple[Replacement, ...] = ()
    substitutions: tuple[tuple[str, str], ...] = ()
    error_redirects: tuple[ErrorRedirect, ...] = ()
    trusted_addresses: tuple[str, ...] = ()
    auth_variables: tuple[tuple[str, str], ...] = ()
    options: tuple[tuple[str, str], ...] = ()
    """Directives with one value."""
    locations: tuple[SnippetLocation, ...] = ()
    named_locations: tuple[SnippetLocation, ...] = ()
    inner_locations: tuple[SnippetLocation, ...] = ()
    method_rules: tuple[MethodRules, ...] = ()

    @property
    def branches(self) -> tuple[Branch, ...]:
        """The guards and the script, without the guards that ``inner_locations`` or ``method_rules`` enforce."""
        return tuple(branch for branch in (*self.guards, *self.script) if not branch.superseded)

    def option(self, name: str, default: str = "") -> str:
        """The value of a directive in ``options``."""
        return dict(self.options).get(name, default)


@attrs.frozen
class SnippetLocation:
    """A location of a snippet. It has no ``proxy_pass``, so it ends with 404 unless it responds or rewrites."""

    modifier: str
    """``=``, ``^~``, "" for a prefix, or ``~`` for a pattern."""
    path: str
    snippet: Snippet

    @property
    def pattern(self) -> str:
        """The pattern for its paths."""
        end = r"\z" if self.modifier == "=" else ""
        return self.path if self.modifier == "~" else f"^{re.escape(self.path)}{end}"


_FIELDS: Final = attrgetter(*attrs.fields_dict(Snippet))


def join_snippets(*snippets: Snippet) -> Snippet:
    """The directives of several snippets in one block."""
    parts: Iterable[Any] = (tuple(chain.from_iterable(each)) for each in zip(*map(_FIELDS, snippets), strict=True))
    snippet = Snippet(*parts)
    if len(snippet.method_rules) < 2:
        return snippet
    # nginx refuses a second limit_except. Their guards enforce all of them.
    guards = (
        attrs.evolve(each, superseded=False) if each.value == "$request_method" else each for each in snippet.guards
    )
    return attrs.evolve(snippet, guards=tuple(guards), method_rules=())


def declared_variables(texts: Iterable[str]) -> tuple[str, ...]:
    """The variables that these snippets set."""
    found: set[str] = set()
    groups: set[str] = set()
    for text in texts:
        groups.update(map(str.lower, _NAMED_GROUP.findall(text)))
        try:
            directives = parse_directives(text)
        except ConfigError:
            continue
        setters = (each for each in walk(directives) if each.name in ("set", "auth_request_set") and each.arguments)
        found.update(each.arguments[0].removeprefix("$").lower() for each in setters)
    # A named group also sets its variable, but not in the gateway.
    return tuple(sorted(name for name in found - groups if not is_builtin(name)))


def read_snippet(annotations: Annotations, name: str, level: Level) -> Snippet:
    """The snippet in an annotation or a setting. ``annotations`` records the unsupported parts."""
    scope = RefusalScope.HOSTS if level in (Level.HTTP, Level.SERVER) else RefusalScope.PATHS
    try:
        directives = parse_directives(annotations.peek(name))
    except ConfigError as error:
        annotations.report_unsupported(name, f"({error.message})", scope)
        return Snippet()
    return translate(annotations, name, directives, level, scope)


def translate(
    annotations: Annotations, name: str, directives: Sequence[Directive], level: Level, scope: RefusalScope
) -> Snippet:
    """The same as ``read_snippet``, for directives that the controller writes for the annotation ``name``."""
    if not directives:
        return Snippet()
    snippet = _Translator(annotations, name, scope).block(directives, level)
    return attrs.evolve(snippet, variables=annotations.variables)


class _Translator:
    """Its methods raise ``ConfigError`` for a directive without a translation."""

    def __init__(self, annotations: Annotations, name: str, scope: RefusalScope) -> None:
        """``scope`` has the requests that an unsupported protection closes."""
        self._annotations = annotations
        self._name = name
        self._names = frozenset((*CONSTANTS, "server_name", *annotations.variables))
        self._scope = scope

    def block(self, directives: Sequence[Directive], level: Level) -> Snippet:
        parts: list[Snippet] = []
        for each in directives:
            try:
                parts.append(self._directive(each, level))
            except ConfigError as error:
                detail = f"{each.name}: {error.message}"
                if not _protects(each, self._names):
                    self._warn(detail)
                elif refusal := self._refuse(detail):
                    parts.append(Snippet(guards=(Branch(refusal),)))
        snippet = join_snippets(*parts)
        if level in (Level.LOCATION, Level.SNIPPET_LOCATION):
            nested = map(self._inner()._nested_location, ordered_locations(snippet.locations))
            snippet = join_snippets(attrs.evolve(snippet, locations=()), *nested)
        content_type = snippet.option("default_type")
        return attrs.evolve(snippet, script=with_content_type(snippet.script, content_type))

    def _inner(self) -> _Translator:
        """The translator for a block that refuses only its own requests."""
        scope = self._scope if self._scope is RefusalScope.NOTHING else RefusalScope.BLOCK
        return _Translator(self._annotations, self._name, scope)

    def _warn(self, detail: str) -> None:
        self._annotations.report_unsupported(self._name, f"({printable(detail)})")

    def _refuse(self, detail: str) -> tuple[Statement, ...]:
        """Report an unsupported protection. Returns the statement with which an inner block refuses its requests."""
        document, is_inner = self._annotations.document, self._scope is RefusalScope.BLOCK
        where = "in one block " if is_inner else ""
        self._annotations.report_unsupported(self._name, f"{where}({printable(detail)})", self._scope)
        if self._scope is not RefusalScope.NOTHING and (not is_inner or accepts_unenforced(document)):
            return ()
        reason = refusal_reason(document, f"a block in the {self._name}")
        return (Statement("return", str(REFUSAL_STATUS), REFUSAL_BODY, refusal=reason),)

    def _directive(self, directive: Directive, level: Level) -> Snippet:
        name, arguments = directive.name, directive.arguments
        if name == "map":
            # The directives that read its variable can only report an unsupported variable.
            patterns = (each.name.lstrip("~*") for each in directive.block or () if each.name.startswith("~"))
            if hint := next(filter(None, map(library_hint, patterns)), ""):
                self._warn(f"map ${defined_variable(directive)}{hint}")
        if _needs_no_translation(directive, level):
            return Snippet()
        if level is Level.AUTH and name in ("if", "set") and _SUBREQUEST_VARIABLE.search(" ".join(arguments).lower()):
            raise ConfigError("$uri and $args are those of nginx's own request here: use $request_uri")
        if directive.block is not None:
            if name == "if" and level not in (Level.HTTP, Level.IF):
                return self._if(arguments, directive.block)
            if name == "location" and level in (Level.SERVER, Level.LOCATION, Level.SNIPPET_LOCATION):
                return self._location(arguments, directive.block, nested=level is not Level.SERVER)
            if name == "limit_except" and level in (Level.LOCATION, Level.SNIPPET_LOCATION) and arguments:
                return self._inner()._limit_except(arguments, directive.block)
        elif name in ("set", "return", "rewrite", "break"):
            if level is not Level.HTTP and not (level is Level.AUTH and name == "rewrite"):
                return Snippet(script=(Branch((self._statement(name, arguments),)),))
        elif name in ("add_header", "more_set_headers", "more_clear_headers"):
            return Snippet(response_headers=self._response_headers(name, arguments))
        elif level is not Level.IF or name in ("default_type", "expires"):
            return self._setting(name, arguments, level)
        raise ConfigError("this directive is not supported here")

    def _setting(self, name: str, arguments: tuple[str, ...], level: Level) -> Snippet:
        match name, *arguments:
            case ("allow" | "deny", block) if level is not Level.AUTH:
                return Snippet(address_rules=((name, block if block == "all" else str(read_block(block))),))
            case ("set_real_ip_from", block) if level in (Level.HTTP, Level.SERVER):
                return Snippet(trusted_addresses=(str(read_block(block)),))
            case ("ssl_ciphers", ciphers) if level in (Level.HTTP, Level.SERVER) and re.fullmatch(CIPHERS, ciphers):
                return Snippet(options=((name, ciphers),))
            case "proxy_set_header", header, value:
                return self._request_header(_header_name(header), value)
            case "grpc_set_header", header, value:
                return Snippet(grpc_headers=self._request_header(_header_name(header), value).request_headers)
            case ("more_set_input_headers" | "more_clear_input_headers", *items) if level is not Level.AUTH:
                pairs = (each.partition(":") for each in items)
                return Snippet(
                    input_headers=tuple((_editable_header(key), self._value(text.lstrip())) for key, _, text in pairs)
                )
            case "proxy_hide_header", header:
                return Snippet(hidden_headers=(_header_name(header),))
            case "grpc_hide_header", header:
                return Snippet(grpc_hidden_headers=(_header_name(header),))
            case "auth_request_set", variable, value:
                return Snippet(auth_variables=((_variable_name(variable), self._text(value)),))
            case "proxy_redirect" | "proxy_cookie_path" | "proxy_cookie_domain", old, new:
                return Snippet(replacements=(self._replacement(name, old, new),))
            case "proxy_redirect", "off" | "default":
                return Snippet()
            case "proxy_cookie_flags", "off":
                return Snippet(options=((name, "off"),))
            case ("access_by_lua_block", code) if _COOKIE_COPY.fullmatch(code):
                return Snippet()
            case ("internal",) if level is Level.SNIPPET_LOCATION:
                return Snippet(guards=(Branch((Statement("return", "404", external_only=True),)),))
            case "proxy_cookie_flags", cookie, *flags:
                return Snippet(cookie_flags=tuple(_cookie_flags(cookie, flags)))
            case ("sub_filter", old, new) if len(old) <= MAX_SUBSTITUTED_SIZE:
                return Snippet(substitutions=((self._text(old), self._text(new)),))
            case ("error_page", *codes, target) if level is not Level.AUTH:
                return Snippet(error_redirects=(self._error_redirect(codes, target),))
        return Snippet(options=((name, _option(name, arguments)),))

    def _error_redirect(self, codes: Sequence[str], target: str) -> ErrorRedirect:
        found = re.fullmatch(r"((?:[45][0-9][0-9] )+)(?:=([2-5][0-9][0-9]|) )?", "".join(f"{each} " for each in codes))
        if found is None:
            raise ConfigError("only the statuses from 400 to 599 are supported")
        statuses = tuple(map(int, found[1].split()))
        if early := _EARLY_STATUSES.intersection(statuses):
            self._warn(f"error_page: the gateway's own status {min(early)} keeps its response")
        return ErrorRedirect(statuses, self._text(target), None if found[2] is None else int(found[2] or 0))

    def _limit_except(self, methods: Sequence[str], block: Sequence[Directive]) -> Snippet:
        allowed = tuple(
            name for each in methods for name in (("GET", "HEAD") if each.upper() == "GET" else (each.upper(),))
        )
        method_rules: tuple[MethodRules, ...] = ()
        try:
            if other := next((each for each in block if each.name not in ("allow", "deny")), None):
                statements = self._refuse(f"limit_except: {other.name} is not supported here")
            else:
                rules = join_snippets(
                    *(self._setting(each.name, each.arguments, Level.SNIPPET_LOCATION) for each in block)
                )
                statements, method_rules = _denial(rules.address_rules), (MethodRules(allowed, rules.address_rules),)
        except ConfigError as error:
            statements = self._refuse(f"limit_except: {error.message}")
        pattern = read_pattern(f"^(?:{'|'.join(map(re.escape, allowed))})$")
        guard = Branch(statements, "$request_method", "~", pattern, negated=True, superseded=bool(method_rules))
        return Snippet(guards=(guard,), method_rules=method_rules)

    def _request_header(self, name: str, value: str) -> Snippet:
        value = normalize_variables(value)
        if value.lower() in _USUAL_HEADERS.get(name, ()):
            return Snippet()
        if name == "host":
            self._warn("nginx sends a second Host header, but the gateway only this one: use upstream-vhost")
        elif (found := _DESCRIPTIVE_VARIABLE.search(value)) and found[0].strip("${}") not in self._names:
            self._value(_DESCRIPTIVE_VARIABLE.sub("", value))
            self._warn(f"the variable {found[0]} is not supported, so the gateway removes the header {name}")
            value = ""
        return Snippet(request_headers=((name if name == "host" else _editable_header(name), self._value(value)),))

    def _response_headers(self, name: str, arguments: tuple[str, ...]) -> tuple[HeaderChange, ...]:
        match name, *arguments:
            case "add_header", header, value:
                changes = [HeaderChange("add", _header_name(header), self._value(value), ADDED_STATUSES)]
            case "add_header", header, value, "always":
                changes = [HeaderChange("add", _header_name(header), self._value(value))]
            case "add_header", *_:
                raise ConfigError("the arguments are invalid")
            case (_, "-s", codes, *items) if re.fullmatch(r"(?:[0-9]{3} *)+", codes):
                changes = [self._header_line(name, each, tuple(map(int, codes.split()))) for each in items]
            case _:
                changes = [self._header_line(name, each, ()) for each in arguments]
        # The gateway writes the headers for the message format itself.
        # An add_header without effect still ends the inheritance.
        changes = [attrs.evolve(each, value="") if each.name in FRAMING else each for each in changes]
        return tuple(each for each in changes if each.name not in FRAMING or each.action == "add")

    def _header_line(self, directive: str, line: str, statuses: tuple[int, ...]) -> HeaderChange:
        name, _, value = line.partition(":")
        value = self._value(value.lstrip()) if directive == "more_set_headers" else ""
        wildcard = "*" if name.endswith("*") and not value else ""
        return HeaderChange("set", _header_name(name.removesuffix(wildcard)) + wildcard, value, statuses)

    def _replacement(self, directive: str, old: str, new: str) -> Replacement:
        value = self._value(new)
        if directive == "proxy_redirect" and old.startswith("~"):
            pattern = read_pattern(old.lstrip("~*"), ignores_case=old.startswith("~*"))
            return Replacement("location", pattern, value, directive, sets_groups=True)
        if "$" in old or old.startswith("~"):
            raise ConfigError("the first argument must be plain text")
        if directive == "proxy_redirect":
            return Replacement("location", f"^{re.escape(old)}(.*)", value + "${1}", directive)
        if directive == "proxy_cookie_path":
            return Replacement(
                "set-cookie", rf"^(.*?; *(?i:path)=){re.escape(old)}(.*)", "${1}" + value + "${2}", directive
            )
        pattern = rf"(?i)^(.*?; *domain=\.?){re.escape(old.removeprefix('.'))}(;.*|$)"
        return Replacement("set-cookie", pattern, "${1}" + value.removeprefix(".") + "${2}", directive)

    def _statement(self, name: str, arguments: tuple[str, ...]) -> Statement:
        match name, *arguments:
            case ("break",):
                return Statement(name)
            case "set", variable, value:
                return Statement(name, _variable_name(variable), self._text(value))
            case ("return", url) if url.startswith(ABSOLUTE):
                return Statement(name, "302", self._text(url))
            case ("return", status, *value) if re.fullmatch(r"(?!49[4-7])[2-5][0-9][0-9]", status) and len(value) < 2:
                return Statement(name, status, self._text("".join(value)))
            case ("rewrite", pattern, target, *flag) if flag in ([], ["last"], ["break"], ["redirect"], ["permanent"]):
                return Statement(name, read_pattern(pattern), self._text(target), "".join(flag))
        raise ConfigError("the arguments are invalid")

    def _if(self, arguments: tuple[str, ...], block: tuple[Directive, ...]) -> Snippet:
        words = list(arguments)
        if not (words and words[0].startswith("(") and words[-1].endswith(")")):
            raise ConfigError("the condition needs parentheses")
        words[:1] = [words[0][1:]] if words[0] != "(" else []
        words[-1:] = [words[-1][:-1]] if words[-1] != ")" else []
        match words:
            case [value] if value.startswith("$"):
                branch = Branch(value=self._text(value))
            case [value, "=" | "!=" as operator, operand] if value.startswith("$"):
                branch = Branch((), self._text(value), "=", self._text(operand), negated=operator == "!=")
            case [value, "~" | "~*" | "!~" | "!~*" as operator, operand] if value.startswith("$"):
                pattern = read_pattern(operand, ignores_case=operator.endswith("*"))
                branch = Branch((), self._text(value), "~", pattern, negated=operator.startswith("!"))
            case _:
                raise ConfigError("this condition is not supported")
        inner = self._inner().block(block, Level.IF)
        statements = tuple(statement for each in (*inner.guards, *inner.script) for statement in each.statements)
        expires = inner.option("expires")
        expiry = (HeaderChange("off", "expires", is_expiry=True),) if expires == "off" else expiry_headers(expires)
        headers = (*expiry, *inner.response_headers)
        return Snippet(script=(attrs.evolve(branch, statements=statements, response_headers=headers),))

    def _named_location(self, name: str, block: tuple[Directive, ...]) -> Snippet:
        """Only errors lead here. Without the location, they remain errors, so no other request is closed."""
        translator = _Translator(self._annotations, self._name, RefusalScope.NOTHING)
        snippet = translator.block([each for each in block if each.name != "internal"], Level.SNIPPET_LOCATION)
        if any(statement.refusal for each in snippet.guards for statement in each.statements):
            return Snippet()
        return Snippet(named_locations=(SnippetLocation("", name, snippet),))

    def _location(self, arguments: tuple[str, ...], block: tuple[Directive, ...], *, nested: bool) -> Snippet:
        if len(arguments) == 1 and arguments[0].startswith("@") and not nested:
            return self._named_location(arguments[0], block)
        found = re.fullmatch(r"(=|\^~|~\*|~|) ?([^@].*)", " ".join(arguments), re.DOTALL)
        if found is None or len(arguments) > 2:
            raise ConfigError("this form is not supported")
        modifier, path = found[1], found[2]
        if modifier.startswith("~"):
            modifier, path = "~", read_pattern(path, ignores_case=modifier == "~*")
            read_pattern(whole_path_regex(path))
        return Snippet(locations=(SnippetLocation(modifier, path, self._inner().block(block, Level.SNIPPET_LOCATION)),))

    def _nested_location(self, location: SnippetLocation) -> Snippet:
        """A location inside another one. It inherits no backend, so it responds to all its requests."""
        snippet = location.snippet
        branches = (*snippet.guards, *snippet.script)
        statements = tuple(statement for each in branches for statement in each.statements)
        try:
            if any(each.value for each in branches) or any(each.action != "return" for each in statements):
                raise ConfigError("inside another location, only return, allow and deny are supported")  # noqa: TRY301
            statements += (*_denial(snippet.address_rules), Statement("return", "404"))
        except ConfigError as error:
            statements = self._refuse(f"location: {error.message}")
            snippet = Snippet(guards=(Branch(statements),))
        guard = Branch(
            statements, "$uri", "~", location.pattern, response_headers=snippet.response_headers, superseded=True
        )
        # If the owner accepts the loss, the outer location gets the requests.
        return Snippet(
            guards=(guard,), inner_locations=(attrs.evolve(location, snippet=snippet),) if statements else ()
        )

    def _text(self, text: str) -> str:
        text = normalize_variables(text)
        compile_text(text, self._names)
        return text

    def _value(self, text: str) -> str:
        """The value of a header. People write long ones in several lines."""
        return self._text(re.sub(r"\s*\n\s*", " ", text))


def whole_path_regex(pattern: str) -> str:
    """The expression for all paths in which a pattern occurs."""
    return f"(?s:.*)(?:{pattern})(?s:.*)"


def ordered_locations(locations: Iterable[SnippetLocation]) -> list[SnippetLocation]:
    """Exact paths, prefixes with ``^~``, patterns in their order, and then the other prefixes, the longest first."""
    ranks = ("=", "^~", "~", "")
    return sorted(
        locations, key=lambda each: (ranks.index(each.modifier), 0 if each.modifier == "~" else -len(each.path))
    )


def expiry_headers(value: str) -> tuple[HeaderChange, ...]:
    """The changes for the value of ``expires``.

    Raises:
        ConfigError: the value is not supported.
    """
    offset = None
    match value:
        case "" | "off":
            return ()
        case "epoch":
            date, control = "Thu, 01 Jan 1970 00:00:01 GMT", "no-cache"
        case "max":
            date, control = "Thu, 31 Dec 2037 23:55:55 GMT", "max-age=315360000"
        case _:
            offset = -parse_time(value[1:]) if value.startswith("-") else parse_time(value.removeprefix("+"))
            date, control = "", "no-cache" if offset < 0 else f"max-age={offset}"
    expires = HeaderChange("set", "expires", date, ADDED_STATUSES, offset, is_expiry=True)
    return expires, HeaderChange("set", "cache-control", control, ADDED_STATUSES, is_expiry=True)


def _needs_no_translation(directive: Directive, level: Level) -> bool:
    if directive.name in DEFINITIONS:
        # ``lookups.py`` reads these. Many snippets repeat the controller's map for WebSockets.
        variable = defined_variable(directive)
        return level is Level.HTTP and (variable == "connection_upgrade" or not is_builtin(variable))
    if level in (Level.HTTP, Level.SERVER, Level.SNIPPET_LOCATION) and _OVERRIDDEN_DIRECTIVE.fullmatch(directive.name):
        return True
    entry = DIRECTIVES.get(directive.name, UNKNOWN)
    return entry.support is Support.TUNING or (bool(entry.neutral) and set(directive.arguments) == set(entry.neutral))


def _protects(directive: Directive, variables: frozenset[str]) -> bool:
    """Whether requests that nginx refuses could pass without a directive."""
    block = directive.block or ()
    if directive.name == "if":
        return any(_protects(each, variables) for each in block)
    if directive.name == "server":
        addresses = ["".join(each.arguments[:1]) for each in block if each.name == "listen"]
        return not (addresses and all(map(_LISTEN_PORT.fullmatch, addresses)))
    # The definition may replace a variable that a check reads.
    return directive.name in DEFINITIONS or may_refuse(directive, variables)


def _denial(address_rules: Sequence[tuple[str, str]]) -> tuple[Statement, ...]:
    """The statement for the address rules of an inner block."""
    allowed: list[str] = []
    for action, block in address_rules:
        if block == "all":
            return (Statement("return", "403", exempt=tuple(allowed)),) if action == "deny" else ()
        if action == "deny":
            raise ConfigError("deny is supported here only as deny all")
        allowed.append(block)
    return ()


def _cookie_flags(cookie: str, flags: Sequence[str]) -> Iterator[Replacement]:
    """A flag changes its attribute in place, or else appends it. Only the first directive for a cookie applies."""
    parsed = [_COOKIE_FLAG.fullmatch(each.lower()) for each in flags]
    values = {found[2]: None if found[1] else found[3] or "" for found in parsed if found}
    if not flags or not all(parsed) or not (cookie in ("~", "~.*") or _NAME.fullmatch(cookie)):
        raise ConfigError("only fixed flags for one name or for ~ are supported")
    is_regex = cookie.startswith("~")
    start = "(?i)^(" + ("[^;=]*=" if is_regex else f"{re.escape(cookie)}=")
    for name, spelling in {"secure": "Secure", "httponly": "HttpOnly", "samesite": "SameSite"}.items():
        value = values.get(name, "")
        attribute = f"; {spelling}={value.title()}" if value else f"; {spelling}"
        removal = (f"{start}.*?); {name}(?:=[^;]*)?(;.*|$)", "${1}${2}")
        unchanged = (f"{start}.*)", "${1}")
        if name not in values:
            rules = [unchanged]
        elif value is None:
            rules = [removal, unchanged]
        else:
            present = (f"{start}.*{attribute}(?:;.*|$))", "${1}")
            rules = [present, (removal[0], f"${{1}}{attribute}${{2}}"), (unchanged[0], f"${{1}}{attribute}")]
        yield from (Replacement("set-cookie", *each, name, is_regex) for each in rules)


def with_content_type(branches: tuple[Branch, ...], content_type: str) -> tuple[Branch, ...]:
    """The branches with this ``default_type`` for each ``return`` that has none."""

    def typed(statement: Statement) -> Statement:
        return (
            attrs.evolve(statement, flag=statement.flag or content_type) if statement.action == "return" else statement
        )

    if not content_type:
        return branches
    return tuple(attrs.evolve(each, statements=tuple(map(typed, each.statements))) for each in branches)


def _option(name: str, arguments: tuple[str, ...]) -> str:
    """The value of a directive for ``Snippet.options``."""
    match re.sub(r"^grpc_", "proxy_", name), *arguments:
        case "gzip_types" | "sub_filter_types", *types:
            return " ".join(types)
        case ("large_client_header_buffers", _, size) | ("gzip_min_length" | "client_max_body_size", size):
            return str(parse_size(size))
        case "proxy_connect_timeout" | "proxy_read_timeout" | "proxy_send_timeout", time:
            return str(parse_time(time))
        case ("proxy_next_upstream", "off" | "error") | ("proxy_next_upstream", "error", "timeout"):
            return " ".join(arguments)
        case ("proxy_next_upstream_tries", tries) if re.fullmatch(r"[0-9]{1,9}", tries):
            return tries
        case "expires", value:
            expiry_headers(value)
            return value
        case (_, value) if _is_option(name, value):
            return value
    if name not in DIRECTIVES:
        raise ConfigError("this directive is unknown")
    is_known = DIRECTIVES[name].support in (Support.ENFORCED, Support.CARRIED_OUT)
    raise ConfigError(f"this {'form' if is_known else 'directive'} is not supported")


def _is_option(name: str, value: str) -> bool:
    if name in _SWITCHES:
        return value in ("on", "off")
    if name == "satisfy":
        return value in ("any", "all")
    if name == "default_type":
        return re.fullmatch(r"[ -~]+", value) is not None
    return name in ("real_ip_header", "proxy_ssl_name", "grpc_ssl_name") and _NAME.fullmatch(value) is not None


def _header_name(name: str) -> str:
    if not _NAME.fullmatch(name.strip()) or name.startswith("-"):
        raise ConfigError(f"{name[:100]} is not the name of a header")
    return name.strip().lower()


def _editable_header(name: str) -> str:
    name = _header_name(name)
    if name in FRAMING or name == "host" or name.startswith(("x-envoy-", "x-meshd-", "x-forwarded-client-cert")):
        raise ConfigError(f"the gateway sets the header {name} itself")
    return name


def _variable_name(variable: str) -> str:
    name = variable.removeprefix("$").lower()
    if not re.fullmatch(r"\$\w+", variable, re.ASCII) or is_builtin(name) or _TEMPLATE_VARIABLE.fullmatch(name):
        raise ConfigError(f"the variable {variable[:100]} cannot be changed")
    return name

"""Finds the combinations of supported directives that meshd does not carry out as nginx does. Pure.

In most of them, nginx skips a check by accident. meshd keeps the check, so they only get a warning.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from meshd.config.model.unsupported.ingress import RefusalScope
from meshd.features.nginx.filters.variables import is_builtin
from meshd.features.nginx.model.inheritance import Blocks
from meshd.features.nginx.model.snippets import Snippet
from meshd.protocol.snapshot.nginx import CONSTANTS, DENY, Branch, Statement
from meshd.protocol.snapshot.pcre import find_groups

Conflict = tuple[str, RefusalScope]
"""The text completes "meshd cannot carry out"."""

_OF_SUBREQUEST: Final = re.compile(
    r"(?:document_)?uri|(?:is_)?args|query_string|(?:arg|upstream|pass)_\w+|best_http_host|http_origin"
)
"""A request of nginx itself has its own values of these, or those that the template has set in the location."""
_CONSTANT: Final = re.compile(rf"\$\{{?(?:{'|'.join(CONSTANTS)})\b")
_TEMPLATES: Final = ("auth-url", "auth-request-redirect", "upstream-vhost")
"""The annotations with variables that reach a service without a script."""


def find_conflicts(
    blocks: Blocks, auth_paths: Sequence[str], *, is_regex: bool, https_only: bool
) -> Iterator[Conflict]:
    """The conflicts of an Ingress.

    Args:
        blocks: The directives for its paths.
        auth_paths: The values of ``$uri`` for the requests of its ``auth-url``.
        is_regex: Whether the paths of its host are regular expressions.
        https_only: Whether it redirects to HTTPS.
    """
    settings, snippet = blocks.settings, blocks.inner
    assert settings is not None
    location, warnings = settings.location, []
    has_login = blocks.satisfies_any() and bool(location.auth or location.passwords)
    # The script of the template sets the constants.
    texts = (settings.annotations.peek(each).lower() for each in _TEMPLATES)
    has_script = https_only or location.cors_origins or location.rewrite or location.redirect
    has_variables = any(_CONSTANT.search(each) for each in texts) or (location.auth and location.auth.signin)
    if _skips_script(snippet, has_script=bool(has_script or has_variables), has_login=has_login):
        warnings.append(
            "limit_except without the script of its location, whose checks and rewrites apply to all methods"
        )
    if location.auth and (problem := _subrequest_problem(blocks, location.auth.script, auth_paths)):
        warnings.append(f"{problem}, which nginx also applies to its own request for auth-url")
    if blocks.is_grpc and not dict(snippet.request_headers).items() <= dict(snippet.grpc_headers).items():
        warnings.append(
            "proxy_set_header without effect for gRPC: the gateway sends the header, so use grpc_set_header"
        )
    if any(each.sets_groups for each in snippet.replacements) and _reads_groups_in_response(blocks):
        warnings.append("$1 in a response after proxy_redirect with ~, where nginx can send other bytes")
    if blocks.errors and blocks.errors.of_application and not (settings.intercepts_errors or settings.error_statuses):
        warnings.append(
            "disable-proxy-intercept-errors without effect on the setting custom-http-errors: it has one here"
        )
    yield from ((each, RefusalScope.NOTHING) for each in warnings)
    if not is_regex:
        yield from _hidden_locations(snippet, blocks.server, is_regex=False)


def find_server_conflicts(server: Snippet, *, is_regex: bool) -> Iterator[Conflict]:
    """The conflicts in the locations of a server. With ``is_regex``, the paths of its Ingresses are regular expressions."""
    for each in server.locations:
        if _skips_script(each.snippet, has_script=False, has_login=False):
            yield "limit_except without the script of its location, which applies to all methods", RefusalScope.NOTHING
        if not each.modifier:
            yield from _hidden_locations(each.snippet, server, is_regex=is_regex)


def _skips_script(snippet: Snippet, *, has_script: bool, has_login: bool) -> bool:
    """Whether nginx lets other methods pass without the script. Behind the controller, they get 503."""
    rules = [each.address_rules for each in snippet.method_rules]
    may_pass = any(has_login or each[:1] != ((DENY, "all"),) for each in rules)
    return may_pass and (has_script or bool(snippet.branches))


def _reads_groups_in_response(blocks: Blocks) -> bool:
    changes = [each.response_headers for each in blocks.levels] + [
        each.response_headers for each in blocks.inner.script
    ]
    headers = (each.value for of_block in changes for each in of_block)
    texts = (text for block in blocks.levels for pair in block.substitutions for text in pair)
    return any(re.search(r"\$[1-9]", each) for each in (*headers, *texts))


def _hidden_locations(snippet: Snippet, server: Snippet, *, is_regex: bool) -> Iterator[Conflict]:
    """Nginx prefers a location inside a prefix to the regular expressions of the server. The routes do not."""
    patterns = [each.snippet for each in server.locations if each.modifier == "~"]
    if (patterns or is_regex) and any(each.modifier in ("~", "=") for each in snippet.inner_locations):
        forwards = any(each.action == "rewrite" for one in patterns for each in _statements(one.script))
        what = "the priority of a location inside another one over the regular expressions of its host"
        yield what, RefusalScope.HOSTS if forwards or is_regex else RefusalScope.NOTHING


def _subrequest_problem(blocks: Blocks, auth_script: Sequence[Branch], paths: Sequence[str]) -> str:
    """The directive of the server that could replace the response of the service; "" if there is none."""
    _, _, server, http = blocks.levels
    pages = {status for each in server.error_redirects or http.error_redirects for status in each.statuses}
    pages.update(blocks.errors.statuses if blocks.errors and not server.error_redirects else ())
    if any(each.action == "return" and int(each.subject) in pages for each in _statements(auth_script)):
        return "an error_page for the status of an auth-snippet"
    own_names = dict(blocks.inner.input_headers)
    if any(name in own_names or _varies(value) for name, value in (*http.input_headers, *server.input_headers)):
        return "a changed request header of the server"
    # The client's request has passed the script, so it has not reached a return that is the same for both.
    is_same = True
    for branch in server.script:
        is_same &= not _varies(branch.value + (f" {branch.operand}" if branch.operator == "=" else "")) or _is_on_uri(
            branch
        )
        for each in branch.statements if _may_hold(branch, paths) else ():
            if each.action == "rewrite" and any(find_groups(each.subject)(path.encode()) is not None for path in paths):
                return "a rewrite of the server"
            replaces = each.action == "return" and int(each.subject) in (*range(200, 300), 408, 444, 499, *pages)
            if replaces and (not is_same or _is_on_uri(branch)):
                return "a return of the server"
        is_same &= all(each.action in ("set", "return") for each in branch.statements)
    return ""


def _statements(branches: Iterable[Branch]) -> Iterator[Statement]:
    return (each for branch in branches for each in branch.statements)


def _varies(text: str) -> bool:
    """Whether a text can have another value in a request of nginx itself."""
    return any(not is_builtin(each) or _OF_SUBREQUEST.fullmatch(each) for each in re.findall(r"\$\{?(\w+)", text))


def _is_on_uri(branch: Branch) -> bool:
    return branch.value == "$uri" and (branch.operator == "~" or (branch.operator == "=" and "$" not in branch.operand))


def _may_hold(branch: Branch, paths: Sequence[str]) -> bool:
    if not _is_on_uri(branch):
        return True
    if branch.operator == "=":
        return any((path == branch.operand) != branch.negated for path in paths)
    return any((find_groups(branch.operand)(path.encode()) is not None) != branch.negated for path in paths)

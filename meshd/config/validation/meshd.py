"""Validates the kinds of `meshd.dev`: AccessList, Adapter, HeaderPolicy, Quota, RateLimit and WorkloadIdentity. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

import attrs

from meshd.config.kinds.conversion import suggestion
from meshd.config.kinds.fields import FALSE, TRUE
from meshd.config.kinds.meshd import (
    AccessList,
    Adapter,
    Compression,
    Entry,
    ErrorPage,
    HeaderPolicy,
    HeaderRule,
    Limit,
    ProcessSelectors,
    Quota,
    RateLimit,
    RateLimitService,
    RequestMatch,
    WorkloadIdentity,
)
from meshd.config.kinds.networking.virtual_service import Headers, HTTPMatchRequest, HTTPRedirect, HTTPRewrite
from meshd.config.kinds.problems import Problem, error, warning
from meshd.config.kinds.security import Rule
from meshd.config.validation import fields as validation_fields
from meshd.config.validation import selectors as validation_selectors
from meshd.config.validation.matches import headers, http_match, is_claim
from meshd.config.validation.security import DRY_RUN, matching
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.policy.checks import check_redis
from meshd.policy.headers.filter import compile_host, compile_path, immutable_header_reason
from meshd.policy.limits.attributes import ATTRIBUTES as RATE_LIMIT_ATTRIBUTES
from meshd.policy.limits.attributes import BRACKETED, PRINCIPAL, reader_of
from meshd.policy.lists.filter import ATTRIBUTES, kind_of
from meshd.policy.lists.parser import Kind, read_entries
from meshd.policy.lists.urls import FILE, check_url
from meshd.protocol.messages.proxy import CONTROL_ACCOUNT, CONTROL_NAMESPACE, is_name
from meshd.protocol.messages.quota import zone_of

# Validation of a single AccessList.

MOST_ENTRIES: Final = 2000
"""The maximum number of entries in a document. Every proxy gets them for every inbound port of its workload, about eight
times."""
MOST_TOLD: Final = 20
"""The number of wrong entries that are reported."""
ANY_HEADER: Final = "request.headers[name]"


def validate_access_list(document: Document) -> Iterator[Problem]:
    """The rules for an AccessList."""
    policy: AccessList = document.resource
    path: Path = ("spec",)
    yield from validation_selectors.selector_or_target_refs(policy, path)
    yield from validation_selectors.unsupported_targets(policy, path)
    if not (policy.entries or policy.file or policy.url) and not document.has((*path, "entries")):
        yield error(path, "the list is empty: set entries: [192.0.2.0/24], a file or a url", at_value=False)
    try:
        kind = kind_of(policy.by)
    except ConfigError as wrong:
        yield error((*path, "by"), f"{wrong.message}{_attribute_hint(policy.by)}")
    else:
        yield from islice(_entries(policy.entries, kind, (*path, "entries")), MOST_TOLD)
    if policy.file and not FILE.fullmatch(policy.file):
        why = f'"{policy.file}" is not a file name without a path, such as blocked.txt or partners.csv'
        yield error((*path, "file"), why)
    yield from _url(policy, document, path)
    if policy.failOpen is not None and not (policy.file or policy.url):
        yield warning((*path, "failOpen"), "it has no effect without a file or a url")


def _url(policy: AccessList, document: Document, path: Path) -> Iterator[Problem]:
    if policy.url:
        try:
            check_url(policy.url)
        except ConfigError as wrong:
            yield error((*path, "url"), wrong.message)
        yield from validation_fields.duration(policy.refresh, (*path, "refresh"), least=1.0)
    elif document.has((*path, "refresh")):
        yield warning((*path, "refresh"), "it has no effect without a url: proxies check files every second")


def _entries(entries: tuple[str, ...], kind: Kind, path: Path) -> Iterator[Problem]:
    if len(entries) > MOST_ENTRIES:
        yield error(path, f"more than {MOST_ENTRIES} entries: move them to a file or a url", at_value=False)
        return
    for index, entry in enumerate(entries):
        try:
            if not read_entries((entry,), kind).entries:
                yield error((*path, index), "it is empty")
        except ConfigError as wrong:
            yield error((*path, index), wrong.message.removeprefix("line 1").lstrip(": "))


def _attribute_hint(attribute: str) -> str:
    if "header" in attribute:
        return f"; write a header as {ANY_HEADER}, and use an AuthorizationPolicy for a host"
    hint = suggestion(attribute, ATTRIBUTES)
    return hint if "did you mean" in hint else f"; known: {', '.join((*ATTRIBUTES, ANY_HEADER))}"


# Validation of a single Adapter.

ADAPTER_FILE = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*\.py")
"""The file must be in the directory itself, so that the configuration cannot run other files of the machine."""
LONGEST = 60.0
"""Seconds. Clients usually have a shorter timeout."""


def validate_adapter(document: Document) -> Iterator[Problem]:
    """The rules for an Adapter."""
    policy: Adapter = document.resource
    path: Path = ("spec",)
    yield from validation_selectors.selector_or_target_refs(policy, path)
    yield from validation_selectors.unsupported_targets(policy, path)
    if not policy.file:
        yield error(
            path, "the file is missing: set file: my_rule.py, a file in the --adapters directory of the proxies"
        )
    elif not ADAPTER_FILE.fullmatch(policy.file):
        yield error(
            (*path, "file"), f'"{policy.file}" is not the name of a Python file without a path, such as my_rule.py'
        )
    if not policy.name.isidentifier():
        yield error((*path, "name"), f'"{policy.name}" is not a valid name of a function or class')
    yield from validation_fields.duration(policy.timeout, (*path, "timeout"))
    if policy.timeout > LONGEST:
        yield error((*path, "timeout"), f"more than {LONGEST:g} s")


# Validation of a single HeaderPolicy.

MOST_RULES = 100
"""The maximum number of rules, because the proxy compares every request with all of them."""
REDIRECTS = (301, 302, 303, 307, 308)
LONGEST_PAGE = 32 * 1024
"""Bytes. Every proxy gets the page for every inbound port of its workload."""
CONTENT_TYPE = re.compile(r"[A-Za-z0-9!#$&^_.+-]+/(?:\*|[A-Za-z0-9!#$&^_.+-]+)")
"""A media type without parameters (RFC 6838, section 4.2), or all types of a group."""


def validate_header_policy(document: Document) -> Iterator[Problem]:
    """The rules for its kind."""
    policy: HeaderPolicy = document.resource
    path: Path = ("spec",)
    yield from validation_selectors.selector_or_target_refs(policy, path)
    yield from validation_selectors.unsupported_targets(policy, path)
    if not policy.rules:
        example = "rules: [{headers: {request: {set: {x-team: shop}}}}]"
        yield error(path, f"there are no rules: write {example}", at_value=False)
    if len(policy.rules) > MOST_RULES:
        yield error((*path, "rules"), f"more than {MOST_RULES} rules", at_value=False)
    for index, rule in enumerate(policy.rules):
        yield from _rule(rule, (*path, "rules", index))


def _rule(rule: HeaderRule, path: Path) -> Iterator[Problem]:
    for index, match in enumerate(rule.match):
        yield from _match(match, (*path, "match", index))
    if all(each is None for each in (rule.headers, rule.rewrite, rule.redirect, rule.compression, rule.errorPage)):
        why = "the rule has no effect: set headers, rewrite, redirect, compression or errorPage"
        yield error(path, why, at_value=False)
    trusted = tuple(_trusted(rule.headers, (*path, "headers")))
    yield from trusted or headers(rule.headers, (*path, "headers"))
    if rule.rewrite is not None:
        yield from _rewrite(rule.rewrite, (*path, "rewrite"))
    if rule.redirect is not None:
        yield from _redirect(rule.redirect, rule.rewrite, (*path, "redirect"))
    if rule.compression is not None:
        yield from _compression(rule.compression, (*path, "compression"))
    if rule.errorPage is not None:
        yield from _error_page(rule.errorPage, (*path, "errorPage"))


def _error_page(page: ErrorPage, path: Path) -> Iterator[Problem]:
    if not page.html.strip():
        yield error((*path, "html"), "the page is empty: write its HTML")
    size = len(page.html.encode())
    if size > LONGEST_PAGE:
        why = f"the page has {size} bytes, and the maximum is {LONGEST_PAGE}: load images and styles from another URL"
        yield error((*path, "html"), why, at_value=False)
    if not page.statuses:
        yield error(
            (*path, "statuses"), "the list is empty: write statuses such as [502, 503, 504], or remove the field"
        )
    for index, status in enumerate(page.statuses):
        if not 400 <= status <= 599:
            yield error((*path, "statuses", index), f"{status} is not the status of an error: use 400 to 599")


def _compression(compression: Compression, path: Path) -> Iterator[Problem]:
    for index, algorithm in enumerate(compression.algorithms):
        if algorithm in compression.algorithms[:index]:
            yield error((*path, "algorithms", index), f"{algorithm} is here twice")
    for index, name in enumerate(compression.contentTypes):
        here = (*path, "contentTypes", index)
        if not CONTENT_TYPE.fullmatch(name):
            yield error(here, f'"{name}" is not a content type such as application/wasm or text/*')
        elif name.lower().startswith("application/grpc"):
            yield error(here, "proxies do not compress gRPC: its messages have their own compression")


def _match(match: RequestMatch, path: Path) -> Iterator[Problem]:
    fields = {field.name: getattr(match, field.name) for field in attrs.fields(RequestMatch)}
    yield from http_match(HTTPMatchRequest(**fields), path)
    for field in ("headers", "withoutHeaders"):
        for name in getattr(match, field):
            if is_claim(name):
                why = "proxies verify tokens after header policies: use a VirtualService or an AuthorizationPolicy instead"
                yield error((*path, field, name), why, at_value=False)


def _trusted(edits: Headers | None, path: Path) -> Iterator[Problem]:
    for side in ("request", "response"):
        operations = getattr(edits, side, None)
        if operations is None:
            continue
        for verb in ("set", "add", "remove"):
            for index, name in enumerate(getattr(operations, verb)):
                why = immutable_header_reason(name, request=side == "request")
                if why:
                    at = index if verb == "remove" else name
                    yield error((*path, side, verb, at), f'"{name}" cannot be changed: it {why}', at_value=False)


def _rewrite(rewrite: HTTPRewrite, path: Path) -> Iterator[Problem]:
    pattern = rewrite.uriRegexRewrite
    if rewrite.uri and pattern is not None:
        yield error(path, "uri and uriRegexRewrite cannot both be given: choose one", at_value=False)
    if not (rewrite.uri or rewrite.authority or pattern is not None):
        yield error(path, "a rewrite needs uri, uriRegexRewrite or authority", at_value=False)
    yield from _form(compile_path, rewrite.uri, (*path, "uri"))
    yield from _form(compile_host, rewrite.authority, (*path, "authority"))
    if pattern is None:
        return
    here = (*path, "uriRegexRewrite")
    if not pattern.match or not pattern.rewrite:
        yield error(here, "both match and rewrite are needed", at_value=False)
    else:
        yield from validation_fields.regex(pattern.match, (*here, "match"), pattern.rewrite)
        yield from validation_fields.uri_path(pattern.rewrite, (*here, "rewrite"))


def _form(compile_form: Callable[[str], object], form: str, path: Path) -> Iterator[Problem]:
    """Check a text with operators, with the same function that the proxies use."""
    try:
        if form:
            compile_form(form)
    except ConfigError as caught:
        yield error(path, caught.message)


def _redirect(redirect: HTTPRedirect, rewrite: HTTPRewrite | None, path: Path) -> Iterator[Problem]:
    if redirect.port is not None and redirect.derivePort is not None:
        yield error(path, "port and derivePort cannot both be given: choose one", at_value=False)
    paths = [name for name in ("uri", "prefixRewrite") if getattr(redirect, name)]
    paths += [f"rewrite.{name}" for name in ("uri", "uriRegexRewrite") if getattr(rewrite, name, None)]
    if len(paths) > 1:
        yield error(path, f"{' and '.join(paths)} both set the path: choose one", at_value=False)
    if redirect.authority and rewrite is not None and rewrite.authority:
        yield error((*path, "authority"), "rewrite.authority already sets the host: choose one")
    texts = (*paths, redirect.authority, redirect.scheme, rewrite)
    if not any(texts) and redirect.port is None and redirect.derivePort is None:
        why = "it redirects to the same URL: set uri, authority, scheme, port or prefixRewrite"
        yield error(path, why, at_value=False)
    if redirect.scheme not in ("", "http", "https"):
        yield error((*path, "scheme"), f'"{redirect.scheme}" is not a scheme: http or https')
    if redirect.port:
        yield from validation_fields.port(redirect.port, (*path, "port"))
    for name in ("uri", "prefixRewrite"):
        yield from _form(compile_path, getattr(redirect, name), (*path, name))
    yield from _form(compile_host, redirect.authority, (*path, "authority"))
    if redirect.redirectCode and redirect.redirectCode not in REDIRECTS:
        known = ", ".join(map(str, REDIRECTS))
        yield error((*path, "redirectCode"), f"{redirect.redirectCode} is not a redirect status: {known}")


# Validation of a single RateLimit.

MOST_LIMITS = 64
"""The maximum number of limits, because the proxy checks every request against all of them."""
MOST_ATTRIBUTES = 8
LONGEST_QUESTION = 10.0
"""Seconds."""
KNOWN = (*RATE_LIMIT_ATTRIBUTES, PRINCIPAL, *BRACKETED)


def validate_rate_limit(document: Document) -> Iterator[Problem]:
    """The rules for a RateLimit."""
    policy: RateLimit = document.resource
    path: Path = ("spec",)
    yield from validation_selectors.selector_or_target_refs(policy, path)
    yield from validation_selectors.unsupported_targets(policy, path)
    if not policy.limits and policy.service is None:
        yield error(path, "there are no limits: write limits: [{requests: 100, per: minute}]", at_value=False)
    if len(policy.limits) > MOST_LIMITS:
        yield error((*path, "limits"), f"more than {MOST_LIMITS} limits", at_value=False)
    for index, limit in enumerate(policy.limits):
        here = (*path, "limits", index)
        yield from _limit(limit, here)
        yield from matching(document, Rule(limit.from_, limit.to, limit.when), here)
    yield from redis(policy.redis, (*path, "redis"))
    if policy.redis and not policy.shared:
        yield error((*path, "redis"), "Redis is only for shared limits: set shared: true, or remove it")
    if policy.service is not None:
        yield from _service(document, policy.service, (*path, "service"))
    value = document.annotations.get(DRY_RUN, "true")
    if value not in TRUE | FALSE:
        yield error(("metadata", "annotations", DRY_RUN), f'"{value}" is neither "true" nor "false"')


def _limit(limit: Limit, path: Path) -> Iterator[Problem]:
    if not limit.requests:
        why = "a limit must allow at least 1 request; use an AuthorizationPolicy to reject all requests"
        yield error((*path, "requests"), why)
    if limit.burst == 0:
        yield error(
            (*path, "burst"),
            "burst must be at least 1, which allows one request at a time; with 0, no request is allowed",
        )
    if len(limit.by) > MOST_ATTRIBUTES:
        yield error((*path, "by"), f"more than {MOST_ATTRIBUTES} attributes", at_value=False)
    for index, attribute in enumerate(limit.by):
        yield from countable(attribute, (*path, "by", index))
        if attribute in limit.by[:index]:
            yield error((*path, "by", index), f'"{attribute}" is here twice')


def _service(document: Document, service: RateLimitService, path: Path) -> Iterator[Problem]:
    yield from validation_fields.fqdn(service.host, (*path, "host"))
    yield from validation_fields.port(service.port, (*path, "port"))
    yield from validation_fields.duration(service.timeout, (*path, "timeout"))
    if service.timeout > LONGEST_QUESTION:
        yield error(
            (*path, "timeout"), f"the maximum is {LONGEST_QUESTION:g} s, because every request may wait that long"
        )
    if not service.domain:
        yield error(
            (*path, "domain"), "the domain is empty: write the domain from the configuration of the rate limit service"
        )
    if not service.descriptors:
        example = "descriptors: [{entries: [{key: remote_address, by: remote.ip}]}]"
        yield error(path, f"without descriptors the proxy does not call the service: write {example}", at_value=False)
    if len(service.descriptors) > MOST_LIMITS:
        yield error((*path, "descriptors"), f"more than {MOST_LIMITS} descriptors", at_value=False)
    for index, each in enumerate(service.descriptors):
        here = (*path, "descriptors", index)
        yield from matching(document, Rule(each.from_, each.to, each.when), here)
        if not 0 < len(each.entries) <= MOST_ATTRIBUTES:
            yield error((*here, "entries"), f"a descriptor must have 1 to {MOST_ATTRIBUTES} entries", at_value=False)
        for place, entry in enumerate(each.entries):
            yield from _entry(entry, (*here, "entries", place))


def _entry(entry: Entry, path: Path) -> Iterator[Problem]:
    if not entry.key:
        yield error((*path, "key"), "the key is empty")
    if bool(entry.value) == bool(entry.by):
        yield error(path, "an entry needs either a value or an attribute (by)", at_value=False)
    if entry.by:
        yield from countable(entry.by, (*path, "by"))


def redis(url: str, path: Path) -> Iterator[Problem]:
    """The URL of a Redis server, if there is one."""
    try:
        if url:
            check_redis(url)
    except ConfigError as problem:
        yield error(path, problem.message)


def countable(attribute: str, path: Path) -> Iterator[Problem]:
    """An attribute by which requests can be counted."""
    try:
        reader_of(attribute)
    except ConfigError:
        yield error(path, f'"{attribute}" is not a supported attribute{_rate_limit_attribute_hint(attribute)}')


def _rate_limit_attribute_hint(attribute: str) -> str:
    for word, form in zip(("header", "claim"), BRACKETED, strict=True):
        if word in attribute:
            return f"; a {word} is written {form}"
    hint = suggestion(attribute, RATE_LIMIT_ATTRIBUTES)
    return hint if "did you mean" in hint else f"; known: {', '.join(KNOWN)}"


# Validation of a single Quota.

_HEADER = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")


def validate_quota(document: Document) -> Iterator[Problem]:
    """The rules for a Quota."""
    policy: Quota = document.resource
    path: Path = ("spec",)
    yield from validation_selectors.selector_or_target_refs(policy, path)
    yield from validation_selectors.unsupported_targets(policy, path)
    if not policy.amount:
        why = "the amount must be at least 1; use an AuthorizationPolicy to reject all requests"
        yield error((*path, "amount"), why)
    elif policy.cost > policy.amount:
        yield error(
            (*path, "cost"),
            f"the cost of a request is higher than the amount ({policy.amount}), so all requests would be rejected",
        )
    if not policy.cost:
        yield error((*path, "cost"), "the cost must be at least 1; only the application can report 0, with costHeader")
    if len(policy.by) > MOST_ATTRIBUTES:
        yield error((*path, "by"), f"more than {MOST_ATTRIBUTES} attributes", at_value=False)
    for index, attribute in enumerate(policy.by):
        yield from countable(attribute, (*path, "by", index))
        if attribute in policy.by[:index]:
            yield error((*path, "by", index), f'"{attribute}" is here twice')
    if policy.costHeader and not _HEADER.fullmatch(policy.costHeader):
        yield error((*path, "costHeader"), f'"{policy.costHeader}" is not a valid header name; use for example x-cost')
    yield from redis(policy.redis, (*path, "redis"))
    try:
        zone_of(policy.timeZone)
    except ConfigError as problem:
        yield error((*path, "timeZone"), problem.message)
    value = document.annotations.get(DRY_RUN, "true")
    if value not in TRUE | FALSE:
        yield error(("metadata", "annotations", DRY_RUN), f'"{value}" is neither "true" nor "false"')


# Validation of a single WorkloadIdentity.

MOST_VALUES = 64
"""The maximum number of values of a field, because the node agent compares every process with all of them."""
MOST_NAMES = 16
LONGEST_HINT = 256

_HASH = re.compile(r"[0-9a-f]{64}")
_UNIT = re.compile(r"[-A-Za-z0-9:_.\\@]{1,200}\.(?:service|scope)")
_USER = re.compile(r"[^\s:/]{1,256}")


def validate_workload_identity(document: Document) -> Iterator[Problem]:
    """The rules for a WorkloadIdentity."""
    identity: WorkloadIdentity = document.resource
    path: Path = ("spec",)
    yield from _account(identity.serviceAccount, document.namespace, path)
    if not identity.nodes:
        why = 'no machine gets this identity: list machines under nodes, such as nodes: [web-1], or write ["*"] for all'
        yield error((*path, "nodes"), why, at_value=False)
    for index, node in enumerate(identity.nodes):
        if not _is_pattern(node):
            why = f'"{node}" is not the name of a machine: write a name, "web-*", "*.example.com" or "*"'
            yield error((*path, "nodes", index), why)
    yield from _selectors(identity.selectors, (*path, "selectors"))
    if len(identity.dnsNames) > MOST_NAMES:
        yield error((*path, "dnsNames"), f"more than {MOST_NAMES} names", at_value=False)
    for index, name in enumerate(identity.dnsNames):
        here = (*path, "dnsNames", index)
        yield from (
            [error(here, "the certificate would be valid for every host")]
            if name == "*"
            else validation_fields.wildcard_host(name, here)
        )
    if len(identity.hint) > LONGEST_HINT or not identity.hint.isprintable():
        yield error((*path, "hint"), f"a hint must be one line with at most {LONGEST_HINT} characters")


def _account(account: str, namespace: str, path: Path) -> Iterator[Problem]:
    if not account:
        yield error(
            path,
            "serviceAccount is missing: write the service account whose identity the processes get",
            at_value=False,
        )
    elif not is_name(account):
        yield error((*path, "serviceAccount"), f'"{account}" is not a valid name of a service account')
    elif (namespace, account) == (CONTROL_NAMESPACE, CONTROL_ACCOUNT):
        yield error(
            (*path, "serviceAccount"), "this is the identity of the control plane, which no other process may have"
        )


def _is_pattern(node: str) -> bool:
    """Whether it is a name, or the beginning or end of a name with ``*``.

    The ``*`` stands for at least one character; alone it matches all names.
    """
    plain = node.removeprefix("*") if node.startswith("*") else node.removesuffix("*")
    return node == "*" or (is_name(f"a{plain}a") and "*" not in plain and plain.strip(".-_") != "")


def _selectors(selectors: ProcessSelectors, path: Path) -> Iterator[Problem]:
    given = attrs.asdict(selectors, recurse=False)
    if not any(given.values()):
        why = "without a selector every process would get this identity: add one, such as users: [payments]"
        yield error(path, why, at_value=False)
    for name, values in given.items():
        if len(values) > MOST_VALUES:
            yield error((*path, name), f"more than {MOST_VALUES} values", at_value=False)
        for index, value in enumerate(values):
            if why := _fault(name, value):
                yield error((*path, name, index), why)


def _fault(name: str, value: str | int) -> str:
    """The reason why a value matches no process; "" if it can match."""
    match name, value:
        case "users" | "groups", str(who) if not _USER.fullmatch(who):
            return f'"{who}" is not the name of a user or group; write numbers under uids and gids'
        case "paths", str(where) if not where.startswith("/") or "\0" in where or _has_dots(where):
            return f'"{where}" is not an absolute path of a program such as /usr/bin/payments'
        case "sha256", str(digest) if not _HASH.fullmatch(digest):
            return f'"{digest}" is not a SHA-256: write 64 hexadecimal digits in lower case, as sha256sum prints them'
        case "systemdUnits", str(unit) if not _UNIT.fullmatch(unit):
            return f'"{unit}" is not a systemd unit: write its full name, such as payments.service'
    return ""


def _has_dots(path: str) -> bool:
    return any(part in {"", ".", ".."} for part in path.split("/")[1:])

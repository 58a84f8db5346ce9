"""Validates resources of the Gateway API. Pure.

Source: the validations in the Gateway API's definitions (``config/crd``: ``x-kubernetes-validations``), in our own
words.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import attrs

from meshd.config.kinds.gateway_api.gateway import (
    BackendTLSPolicy,
    BackendTLSPolicyValidation,
    FrontendTLS,
    FrontendValidationMode,
    Gateway,
    GatewayClass,
    GatewayTLSConfig,
    Listener,
    ListenerSet,
    ListenerTLSConfig,
    LocalPolicyTargetReferenceWithSectionName,
    SubjectAltNameType,
    TLSMode,
)
from meshd.config.kinds.gateway_api.references import (
    GROUP,
    BackendObjectReference,
    CookieLifetimeType,
    HTTPRequestMirrorFilter,
    ParentReference,
    ReferenceGrant,
    SessionPersistence,
    SessionPersistenceType,
)
from meshd.config.kinds.gateway_api.routes import (
    GRPCRoute,
    HTTPPathModifier,
    HTTPRoute,
    HTTPRouteRule,
    PathMatchType,
    PathModifierType,
    TCPRoute,
    TCPRouteRule,
    TLSRoute,
    TLSRouteRule,
)
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, Problem, error, not_supported, warning, with_paths
from meshd.config.model.discovery.services import TOKEN
from meshd.config.model.gateway_api.backend_tls import SYSTEM_CERTIFICATES
from meshd.config.model.gateway_api.listeners import (
    PROTOCOLS_WITHOUT_HOST,
    ROUTE_KINDS_BY_PROTOCOL,
    WAYPOINT_CLASS,
    gateway_of_listener_set,
    route_kinds,
)
from meshd.config.model.gateway_api.routes import is_gateway_parent, is_service_parent
from meshd.config.model.gateway_api.tls import (
    CIPHER_SUITES,
    ISTIO_MODES,
    MODES,
    OPTIONS,
    TERMINATE_MODE,
    ca_secret_name,
)
from meshd.config.model.hosts import is_ip
from meshd.config.validation import fields
from meshd.config.validation.gateway_fields import HOST, check_gateway_host, validate_values
from meshd.config.yaml.document import Document, Path


def validate_gateway(document: Document) -> Iterator[Problem]:
    """A Gateway."""
    gateway: Gateway = document.resource
    # An analyzer reports a waypoint, because its effect depends on the mesh's settings.
    is_waypoint = gateway.gatewayClassName == WAYPOINT_CLASS
    yield from (
        each for each in _check_listeners(gateway.listeners) if not is_waypoint or each.code != FIELD_NOT_SUPPORTED
    )
    for index, address in enumerate(gateway.addresses):
        if address.type != "Hostname":
            message = "meshd listens on the addresses of --port; it reads only an address of type Hostname with the name of a Service"
            yield not_supported(("spec", "addresses", index), message)
    yield from fields.check_optional(_check_frontends, gateway.tls, ("spec", "tls", "frontend"))


def validate_listener_set(document: Document) -> Iterator[Problem]:
    """A ListenerSet."""
    listener_set: ListenerSet = document.resource
    yield from _check_listeners(listener_set.listeners)
    if gateway_of_listener_set(document) is None:
        parent = listener_set.parentRef
        message = f"listeners cannot be added to a {parent.kind} of {parent.group or 'v1'}: write a Gateway of {GROUP}"
        yield not_supported(("spec", "parentRef"), message)


def _check_listeners(listeners: Sequence[Listener]) -> Iterator[Problem]:
    seen: dict[tuple[object, ...], int] = {}
    names: set[str] = set()
    for index, listener in enumerate(listeners):
        path: Path = ("spec", "listeners", index)
        yield from _check_listener(listener, path)
        if listener.name in names:
            yield error(
                (*path, "name"), f'another listener has the name "{listener.name}" too: use a different name for each'
            )
        names.add(listener.name)
        identity = (listener.port, listener.protocol, listener.hostname or "")
        if identity in seen:
            yield error(path, f"listener {seen[identity]} has the same port, protocol and hostname: change one of them")
        seen.setdefault(identity, index)


def _check_listener(listener: Listener, path: Path) -> Iterator[Problem]:
    yield from fields.check_port(listener.port, (*path, "port"))
    if not listener.protocol:
        yield error((*path, "protocol"), "the protocol is missing")
        return
    if listener.hostname is not None:
        yield from check_gateway_host(listener.hostname, (*path, "hostname"))
        if listener.hostname and listener.protocol in PROTOCOLS_WITHOUT_HOST:
            message = f"{listener.protocol} connections contain no host name: remove the hostname"
            yield error((*path, "hostname"), message)
    if listener.protocol not in ROUTE_KINDS_BY_PROTOCOL:
        message = f"meshd does not support {listener.protocol} listeners, only {', '.join(ROUTE_KINDS_BY_PROTOCOL)}; it ignores this one"
        if listener.protocol == "UDP":
            message = (
                "meshd does not forward UDP: let clients connect to the Service itself; meshd ignores this listener"
            )
        yield not_supported((*path, "protocol"), message, at_value=True)
        return
    yield from _check_kinds(listener, (*path, "allowedRoutes", "kinds"))
    if listener.protocol not in {"HTTPS", "TLS"}:
        if listener.tls is not None:
            message = f"a listener with protocol {listener.protocol} cannot have tls: remove it, or change the protocol"
            yield error((*path, "tls"), message)
    elif listener.tls is None:
        # The Gateway API allows an HTTPS listener without TLS settings, so that ListenerSets can provide them.
        report = warning if listener.protocol == "HTTPS" else error
        yield report(
            path,
            f"a listener with protocol {listener.protocol} needs tls: without it, meshd does not open the listener",
        )
    else:
        yield from _check_tls(listener, listener.tls, (*path, "tls"))


def _check_kinds(listener: Listener, path: Path) -> Iterator[Problem]:
    """Kinds of routes that a listener can never accept."""
    possible, listed_kinds = route_kinds(listener), listener.allowedRoutes.kinds
    unsupported = [index for index, each in enumerate(listed_kinds) if each.group != GROUP or each.kind not in possible]
    for index in unsupported:
        message = (
            f"{listener.protocol} listeners accept {' and '.join(sorted(possible))}, but not {listed_kinds[index].kind}"
        )
        if len(unsupported) == len(listed_kinds):
            message += ": so it accepts no routes at all"
        yield warning((*path, index), message)


def _check_tls(listener: Listener, tls: ListenerTLSConfig, path: Path) -> Iterator[Problem]:
    if listener.protocol == "HTTPS" and tls.mode is not TLSMode.TERMINATE:
        yield error(
            (*path, "mode"),
            "the gateway can read requests only if it terminates TLS: write mode Terminate, or protocol TLS",
        )
    terminate_mode = tls.options.get(TERMINATE_MODE, "")
    if terminate_mode and terminate_mode not in MODES:
        yield error(
            (*path, "options", TERMINATE_MODE), f'"{terminate_mode}" is not a known mode; known: {", ".join(MODES)}'
        )
    for name in tls.options:
        if name not in OPTIONS:
            message = f"meshd reads only {' and '.join(sorted(OPTIONS))}: this option has no effect"
            yield not_supported((*path, "options", name), message)
    yield from fields.check_cipher_suites([((*path, "options", CIPHER_SUITES), tls.options.get(CIPHER_SUITES, ""))])
    if tls.mode is TLSMode.TERMINATE and not tls.certificateRefs and terminate_mode not in ISTIO_MODES:
        report = warning if tls.options else error
        yield report(path, "without certificateRefs the listener has no certificate, so all TLS connections fail")


def _check_frontends(tls: GatewayTLSConfig, path: Path) -> Iterator[Problem]:
    if tls.frontend is None:
        return
    yield from _check_frontend(tls.frontend.default, (*path, "default"))
    ports: set[int] = set()
    for item_path, each in with_paths(tls.frontend.perPort, *path, "perPort"):
        if each.port in ports:
            yield error((*item_path, "port"), f"there are already settings for port {each.port}: merge the two")
        ports.add(each.port)
        yield from _check_frontend(each.tls, (*item_path, "tls"))


def _check_frontend(tls: FrontendTLS, path: Path) -> Iterator[Problem]:
    if tls.validation is None:
        return
    validation_path = (*path, "validation")
    references = tls.validation.caCertificateRefs
    if not references:
        yield error(
            (*validation_path, "caCertificateRefs"),
            "the CA for client certificates is missing: add a ConfigMap",
            at_value=False,
        )
    for index, each in enumerate(references):
        if ca_secret_name(each, "") is None:
            message = f"meshd cannot read CA certificates from a {each.kind} of {each.group or 'v1'}: use a ConfigMap or a Secret"
            yield warning((*validation_path, "caCertificateRefs", index), message)
    if tls.validation.mode is FrontendValidationMode.ALLOW_INSECURE_FALLBACK:
        message = "the gateway accepts clients with any certificate or none: the backends must verify the clients"
        yield warning((*validation_path, "mode"), message)


# Validation of a single BackendTLSPolicy.

WELL_KNOWN_CA_NAME: Final = re.compile(
    rf"{SYSTEM_CERTIFICATES}|[a-z0-9]([-a-z0-9.]*[a-z0-9])?/[A-Za-z0-9]([-A-Za-z0-9_.]{{0,61}}[A-Za-z0-9])?"
)


def validate_backend_tls_policy(document: Document) -> Iterator[Problem]:
    """Errors for values that the Gateway API rejects, and warnings for values that meshd supports only in part."""
    policy: BackendTLSPolicy = document.resource
    yield from _check_targets(policy.targetRefs, ("spec", "targetRefs"))
    yield from _check_backend_validation(policy.validation, ("spec", "validation"))


def _check_targets(targets: Sequence[LocalPolicyTargetReferenceWithSectionName], path: Path) -> Iterator[Problem]:
    if not targets:
        yield error(path, "there are no targets: add a Service", at_value=False)
    sections: dict[tuple[str, str, str], set[str]] = {}
    for index, each in enumerate(targets):
        seen = sections.setdefault((each.group, each.kind, each.name), set())
        section = each.sectionName or ""
        if section in seen or (seen and "" in (*seen, section)):
            yield error(
                (*path, index),
                f"{each.name} is already a target: give each of them its own sectionName, which is the name of a port",
            )
        seen.add(section)


def _check_backend_validation(validation: BackendTLSPolicyValidation, path: Path) -> Iterator[Problem]:
    yield from HOST.check(validation.hostname, (*path, "hostname"))
    well_known, references = validation.wellKnownCACertificates, validation.caCertificateRefs
    if bool(well_known) == bool(references):
        message = "set either caCertificateRefs or wellKnownCACertificates, so that the gateway can verify the backend"
        yield error(path, message, at_value=False)
    if well_known and not WELL_KNOWN_CA_NAME.fullmatch(well_known):
        message = f'"{well_known}" is not a known set of certificate authorities: write {SYSTEM_CERTIFICATES}, or DOMAIN/PATH of another implementation'
        yield error((*path, "wellKnownCACertificates"), message)
    elif well_known and well_known != SYSTEM_CERTIFICATES:
        message = f"meshd does not know this set of certificate authorities and sends no requests: write {SYSTEM_CERTIFICATES}"
        yield warning((*path, "wellKnownCACertificates"), message, at_value=True)
    for index, each in enumerate(validation.subjectAltNames):
        required, other = ("hostname", "uri") if each.type is SubjectAltNameType.HOSTNAME else ("uri", "hostname")
        if not getattr(each, required) or getattr(each, other):
            yield error(
                (*path, "subjectAltNames", index), f'a name of type {each.type} may only have the field "{required}"'
            )
        elif each.hostname:
            yield from check_gateway_host(each.hostname, (*path, "subjectAltNames", index, "hostname"))


# Validation of session persistence in rules of the Gateway API.

_NAME_CHARACTERS: Final = "letters, digits and !#$%&'*+-.^_`|~ only"
PATH: Final = re.compile(r"/[!-:<-~]{0,1023}")
"""The characters of a cookie's ``Path``: no semicolon, no space."""


def check_session_persistence(session: SessionPersistence, path: Path) -> Iterator[Problem]:
    """The rules of the Gateway API's definitions, and names that are valid in headers."""
    if session.type is SessionPersistenceType.HEADER:
        other_fields = fields.given_fields(session, ("cookie", "cookieConfig"))
    else:
        other_fields = ["header"] if session.header is not None else []
    for name in other_fields:
        yield error((*path, name), f"sessions by {session.type.value.lower()} do not have this field: remove it")
    if session.header is not None and not TOKEN.fullmatch(session.header.name):
        yield error(
            (*path, "header", "name"), f'"{session.header.name}" is not a valid header name: {_NAME_CHARACTERS}'
        )
    if session.sessionName and not TOKEN.fullmatch(session.sessionName):
        yield error(
            (*path, "sessionName"),
            f'"{session.sessionName}" is not a valid name for a cookie or header: {_NAME_CHARACTERS}',
        )
    for field, cookie in (("cookie", session.cookie), ("cookieConfig", session.cookieConfig)):
        if cookie is None:
            continue
        cookie_path = (*path, field)
        if cookie.name and not TOKEN.fullmatch(cookie.name):
            yield error((*cookie_path, "name"), f'"{cookie.name}" is not a valid cookie name: {_NAME_CHARACTERS}')
        if cookie.path and not PATH.fullmatch(cookie.path):
            yield error(
                (*cookie_path, "path"), f'"{cookie.path}" is not a valid cookie path: it must begin with a slash'
            )
        if cookie.lifetimeType is CookieLifetimeType.PERMANENT and not session.absoluteTimeout:
            yield error(cookie_path, "a permanent cookie needs absoluteTimeout, which is its lifetime", at_value=False)


# Rules of the Gateway API for single documents that its structure cannot express.

FILTER_FIELDS: Final = {
    "RequestHeaderModifier": "requestHeaderModifier",
    "ResponseHeaderModifier": "responseHeaderModifier",
    "RequestMirror": "requestMirror",
    "RequestRedirect": "requestRedirect",
    "URLRewrite": "urlRewrite",
    "ExtensionRef": "extensionRef",
    "ExternalAuth": "externalAuth",
    "CORS": "cors",
}
"""The field that belongs to each type of filter."""

REPEATABLE_FILTERS: Final = frozenset({"RequestMirror", "ExtensionRef"})
AFTER_AUTHORIZER: Final = frozenset({"RequestMirror", "RequestRedirect", "URLRewrite"})
"""The filters that follow ExternalAuth, whatever their position is."""
RETRY_STATUSES: Final = range(400, 600)
REDIRECT_CODES: Final = frozenset({301, 302, 303, 307, 308})


def validate_route(document: Document) -> Iterator[Problem]:
    """An HTTPRoute or a GRPCRoute."""
    route: HTTPRoute | GRPCRoute = document.resource
    yield from _check_parents(route.parentRefs)
    yield from fields.check_each(check_gateway_host, route.hostnames, ("spec", "hostnames"))
    rules: tuple[Any, ...] = route.rules
    first_with_name: dict[str, int] = {}
    for index, rule in enumerate(rules):
        path: Path = ("spec", "rules", index)
        if rule.name and first_with_name.setdefault(rule.name, index) != index:
            message = f'another rule has the name "{rule.name}" too, which Gateway API 1.7 rejects: rename one'
            yield warning((*path, "name"), message)
        yield from _check_filters(rule.filters, (*path, "filters"))
        yield from _check_backends(rule.backendRefs, (*path, "backendRefs"))
        if rule.sessionPersistence is not None:
            yield from check_session_persistence(rule.sessionPersistence, (*path, "sessionPersistence"))
        if isinstance(rule, HTTPRouteRule):
            yield from _check_http_rule(rule, path)
            if any(each.externalAuth for each in rule.filters) and any(map(is_service_parent, route.parentRefs)):
                yield warning(
                    (*path, "filters"),
                    "ExternalAuth runs in the caller's sidecar, so a caller can bypass it: "
                    "protect the service with an AuthorizationPolicy with action CUSTOM",
                )


def validate_stream_route(document: Document) -> Iterator[Problem]:
    """A TLSRoute or a TCPRoute."""
    route: TLSRoute | TCPRoute = document.resource
    yield from _check_parents(route.parentRefs)
    # A TLSRoute without hostnames has every name. Only v1alpha2 allows it, but a cluster returns it in any version.
    for name_path, name in with_paths(route.hostnames if isinstance(route, TLSRoute) else (), "spec", "hostnames"):
        if is_ip(name):
            yield error(
                name_path,
                f"TLS clients do not send an IP address as SNI, so {name} never matches: write a host name, or remove it",
            )
        else:
            yield from check_gateway_host(name, name_path)
    rules: tuple[TLSRouteRule | TCPRouteRule, ...] = route.rules
    if not rules:
        yield error(
            ("spec", "rules"),
            "there is no rule: add one with the destinations of the connections in backendRefs",
            at_value=False,
        )
    if len(rules) > 1:
        yield error(("spec", "rules", 1), "only one rule is allowed: put all backends into the first one, with weights")
    for index, rule in enumerate(rules):
        yield from _check_backends(rule.backendRefs, ("spec", "rules", index, "backendRefs"))


def _check_parents(parents: Sequence[ParentReference]) -> Iterator[Problem]:
    for index, parent in enumerate(parents):
        if not is_service_parent(parent) and not is_gateway_parent(parent):
            message = (
                f"a route cannot be attached to a {parent.kind} of {parent.group or 'v1'} here: this has no effect"
            )
            message += '; write group: ""' if parent.kind == "Service" else ""
            yield not_supported(("spec", "parentRefs", index), message)
        elif is_service_parent(parent) and parent.sectionName and parent.port is None:
            message = "sectionName has no effect for a service, so the route applies to all its ports: set port instead"
            yield not_supported(("spec", "parentRefs", index, "sectionName"), message)
    parts: dict[ParentReference, set[tuple[str, int]]] = {}
    for index, parent in enumerate(parents):
        part = (parent.sectionName or "", parent.port or 0)
        seen = parts.setdefault(attrs.evolve(parent, sectionName=None, port=None), set())
        if part in seen or (seen and ("", 0) in {part, *seen}):
            message = f"{parent.name} is already a parent: use sectionName to select a different part each time"
            yield error(("spec", "parentRefs", index), message)
        seen.add(part)


def _check_filters(filters: Sequence[Any], path: Path) -> Iterator[Problem]:
    used: set[str] = set()
    for item_path, each in with_paths(filters, *path):
        present = [name for name in FILTER_FIELDS.values() if getattr(each, name, None) is not None]
        required = FILTER_FIELDS[each.type.value]
        if required not in present:
            yield error(item_path, f'a filter of type {each.type.value} needs the field "{required}"')
        for name in present:
            if name != required:
                yield error(
                    (*item_path, name),
                    f"a filter of type {each.type.value} does not have this field: move it to a filter of its own",
                )
        if each.type.value in used - REPEATABLE_FILTERS:
            yield error(item_path, f"there is already a {each.type.value} filter: merge the two")
        used.add(each.type.value)
        yield from fields.check_optional(_check_mirror, each.requestMirror, (*item_path, "requestMirror"))
        if (authorizer := getattr(each, "externalAuth", None)) is not None:
            yield from _check_port(authorizer.backendRef, (*item_path, "externalAuth", "backendRef"))
            for name in sorted(used & AFTER_AUTHORIZER):
                yield warning(
                    item_path, f"the check runs before {name}, and gets the client's URL: move this filter up"
                )
    if {"RequestRedirect", "URLRewrite"} <= used:
        yield error(path, "a rule can either redirect a request or rewrite its URL: remove one of the two filters")


def _check_mirror(mirror: HTTPRequestMirrorFilter, path: Path) -> Iterator[Problem]:
    fraction = mirror.fraction
    yield from _check_port(mirror.backendRef, (*path, "backendRef"))
    yield from fields.check_percent(mirror.percent, (*path, "percent"))
    if fraction is None:
        return
    if mirror.percent is not None:
        yield error(
            (*path, "fraction"), "percent already sets the share of copied requests: remove one of the two fields"
        )
    if not 0 < fraction.denominator >= fraction.numerator:
        yield error(
            (*path, "fraction"),
            "the share of the requests must be from 0 to 1: the denominator must not be smaller than the numerator",
        )


def _check_backends(references: Sequence[Any], path: Path) -> Iterator[Problem]:
    for index, each in enumerate(references):
        yield from _check_port(each, (*path, index))
        if getattr(each, "filters", ()):
            yield from _check_filters(each.filters, (*path, index, "filters"))


def _check_port(reference: BackendObjectReference, path: Path) -> Iterator[Problem]:
    if (reference.group, reference.kind) == ("", "Service") and reference.port is None:
        yield error(
            path, f"the port of the Service {reference.name} is missing: without it, no requests can be sent there"
        )


def _check_http_rule(rule: HTTPRouteRule, path: Path) -> Iterator[Problem]:
    for index, code in enumerate(rule.retry.codes if rule.retry is not None else ()):
        if code not in RETRY_STATUSES:
            yield error((*path, "retry", "codes", index), f"{code} is not a status for retries: use 400 to 599")
    redirects = [index for index, each in enumerate(rule.filters) if each.requestRedirect is not None]
    if redirects and rule.backendRefs:
        yield error(
            (*path, "backendRefs"), "the rule redirects, so it never sends requests to a backend: remove one of the two"
        )
    kinds = [match.path.type if match.path else PathMatchType.PATH_PREFIX for match in rule.matches]
    prefixes = all(kind is PathMatchType.PATH_PREFIX for kind in kinds)
    for index, each in enumerate(rule.filters):
        for name in ("requestRedirect", "urlRewrite"):
            value = getattr(each, name)
            if value is not None and value.path is not None:
                yield from _check_modifier(value.path, (*path, "filters", index, name, "path"), prefixes=prefixes)
        redirect = each.requestRedirect
        if redirect is not None and redirect.statusCode not in REDIRECT_CODES:
            code_path = (*path, "filters", index, "requestRedirect", "statusCode")
            yield error(
                code_path,
                f"{redirect.statusCode} is not a redirect status; known: {', '.join(map(str, sorted(REDIRECT_CODES)))}",
            )
    for index, match in enumerate(rule.matches):
        if match.path is None:
            continue
        value_path = (*path, "matches", index, "path", "value")
        if match.path.type is PathMatchType.REGULAR_EXPRESSION:
            yield from fields.check_regex(match.path.value, value_path)
        elif not match.path.value.startswith("/"):
            yield error(value_path, "every path begins with a slash, so this never matches")
    timeouts = rule.timeouts
    if timeouts is not None and timeouts.request and (timeouts.backendRequest or timeouts.request) > timeouts.request:
        message = (
            "the timeout of one attempt cannot be longer than that of the request: make it at most timeouts.request"
        )
        yield error((*path, "timeouts", "backendRequest"), message)


def _check_modifier(modifier: HTTPPathModifier, path: Path, *, prefixes: bool) -> Iterator[Problem]:
    full = modifier.type is PathModifierType.REPLACE_FULL_PATH
    required = "replaceFullPath" if full else "replacePrefixMatch"
    if getattr(modifier, required) is None:
        yield error(path, f'{modifier.type.value} needs the field "{required}"')
    if not full and not prefixes:
        yield error(path, "this needs matches of type PathPrefix only, so that there is a prefix to replace")


_KIND_RULES: Final[dict[type, Callable[[Document], Iterator[Problem]]]] = {
    HTTPRoute: validate_route,
    GRPCRoute: validate_route,
    TLSRoute: validate_stream_route,
    TCPRoute: validate_stream_route,
    BackendTLSPolicy: validate_backend_tls_policy,
    Gateway: validate_gateway,
    ListenerSet: validate_listener_set,
}
RESOURCE_TYPES: Final = (*_KIND_RULES, GatewayClass, ReferenceGrant)


def validate(document: Document) -> Iterator[Problem]:
    """The rules for the single values of a resource, and then those of its kind."""
    yield from validate_values(document.resource)
    if rules := _KIND_RULES.get(type(document.resource)):
        yield from rules(document)

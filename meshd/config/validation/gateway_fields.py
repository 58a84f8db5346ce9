"""Checks of single fields of the Gateway API, as the schemas of its kinds define them. Pure.

Fields with the same name have the same form everywhere in the Gateway API, so one pass over a resource checks them
all. Other rules are listed by class.

Source: ``config/crd`` of the Gateway API (``pattern``, ``x-kubernetes-list-type`` and the
``x-kubernetes-validations`` of single values), in our own words.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import attrs

from meshd.config.kinds.gateway_api.gateway import GatewayAddress, GatewayClass, Listener
from meshd.config.kinds.gateway_api.references import (
    CONTROL_HEADERS,
    HTTPExternalAuthFilter,
    HTTPHeader,
    HTTPHeaderFilter,
)
from meshd.config.kinds.gateway_api.routes import (
    GRPCMethodMatch,
    GRPCRouteMatch,
    GRPCRouteRule,
    HTTPCORSFilter,
    HTTPHeaderMatch,
    HTTPPathMatch,
    HTTPQueryParamMatch,
    HTTPRequestRedirectFilter,
    HTTPRouteMatch,
    HTTPRouteRule,
    HTTPURLRewriteFilter,
    MatchType,
    PathMatchType,
    TCPRouteRule,
    TLSRouteRule,
)
from meshd.config.kinds.problems import Problem, error, no_effect, warning, with_paths
from meshd.config.model.hosts import is_ip
from meshd.config.validation import fields
from meshd.config.yaml.document import Path

_LABEL: Final = r"[a-z0-9](?:[-a-z0-9]*[a-z0-9])?"
_NAME: Final = rf"{_LABEL}(?:\.{_LABEL})*"


@attrs.frozen
class _Form:
    """The required form of a text, and its description for messages."""

    pattern: str
    description: str
    maximum: int = 253

    def check(self, text: str, path: Path) -> Iterator[Problem]:
        """The error in a text."""
        if len(text) > self.maximum or not re.fullmatch(self.pattern, text):
            yield error(path, f'"{text[:80]}" is not {self.description}, {self.maximum} characters at most')


_DOMAIN: Final = _Form(_NAME, 'a name of lower-case letters, digits, "-" and "."')
HOST: Final = _Form(_NAME, "a host in lower-case letters, without a wildcard")
_OBJECT: Final = _Form(".+", "an object's name")

FORMS: Final = {
    "group": _Form(rf"(?:{_NAME})?", 'a group such as gateway.networking.k8s.io, or "" for Kubernetes\' own'),
    "kind": _Form(r"[a-zA-Z](?:[-a-zA-Z0-9]*[a-zA-Z0-9])?", "a kind such as Service", 63),
    "namespace": _Form(_LABEL, 'a namespace: lower-case letters, digits and "-"', 63),
    "sectionName": _DOMAIN,
    "gatewayClassName": _OBJECT,
}
"""The form of each field, by its name."""

_NAMED_CLASSES: Final = (HTTPHeader, HTTPHeaderMatch, HTTPQueryParamMatch, Listener)
"""Classes whose field ``name`` is their own name. In all other classes it is the name of an object that is referred to,
or of a rule."""
_RULES: Final = (HTTPRouteRule, GRPCRouteRule, TCPRouteRule, TLSRouteRule)
_MAX_NAME_LENGTH: Final = 256
"""The name of a header or a parameter."""

_CONTROLLER: Final = _Form(
    rf"{_NAME}/[A-Za-z0-9/\-._~%!$&'()*+,;=:]+", "a controller: a domain and a path, as in istio.io/gateway-controller"
)
_PATH: Final = re.compile(r"(?:[-A-Za-z0-9/._~!$&'()*+,;=:@]|%[0-9a-fA-F]{2})+")
_AUTHORIZER_PATH: Final = _Form(_PATH.pattern, "a path as in requests", 1024)
_MAX_AUTHORIZER_HEADERS: Final = 64
_UNNORMALIZED_PATH: Final = re.compile(r"//|/\.\.?(?:/|$)|%2[fF]")
_ORIGIN: Final = re.compile(r"\*|https?://(?:(?:\*\.)?(?:[a-zA-Z0-9-]+\.)*[a-zA-Z0-9-]+|\*)(?::[0-9]{1,5})?")
_GRPC_SERVICE: Final = re.compile(r"\.?[a-zA-Z_][a-zA-Z_0-9]*(?:\.[a-zA-Z_][a-zA-Z_0-9]*)*")
_GRPC_METHOD: Final = re.compile(r"[A-Za-z_][A-Za-z_0-9]*")


def validate_values(resource: Any, path: Path = ("spec",)) -> Iterator[Problem]:
    """Errors for all values of a resource that the definitions of the Gateway API reject."""
    class_rule = _CLASS_RULES.get(type(resource))
    if class_rule is not None:
        yield from class_rule(resource, path)
    for field in resource.__attrs_attrs__:
        value = getattr(resource, field.name)
        if value is field.default:  # Most fields have their default, which is valid.
            continue
        name = field.name.removesuffix("_")
        if type(value) is str:
            if name in FORMS:
                yield from FORMS[name].check(value, (*path, name))
            elif name == "name" and not isinstance(resource, _NAMED_CLASSES):
                yield from (_DOMAIN if isinstance(resource, _RULES) else _OBJECT).check(value, (*path, name))
        elif type(value) is tuple:
            for index, each in enumerate(value):
                if hasattr(each, "__attrs_attrs__"):
                    yield from validate_values(each, (*path, name, index))
        elif hasattr(value, "__attrs_attrs__"):
            yield from validate_values(value, (*path, name))
        elif name == "port" and type(resource) is not Listener:
            # The port of a listener is checked together with the listener.
            yield from fields.check_port(value, (*path, name))


def check_gateway_host(name: str, path: Path) -> Iterator[Problem]:
    """A host to match: a domain name, or ``*.`` and a domain name.

    The definitions also accept an address, which never matches.
    """
    domain = name.removeprefix("*.")
    if is_ip(domain):
        yield warning(path, f"{name} is an address: it never matches, because clients send host names")
        return
    problem = next(fields.check_wildcard_host(name, path), None)
    if problem is not None:
        yield problem
    elif not re.fullmatch(_NAME, domain):
        yield error(
            path,
            f'"{name}" is not a valid host: use lower-case letters, and "*" only at the beginning, as in "*.example.com"',
        )


def _check_unique(values: Iterable[str], path: Path, noun: str) -> Iterator[Problem]:
    seen: set[str] = set()
    for index, value in enumerate(values):
        if value in seen:
            yield error((*path, index), f'{noun} "{value}" appears twice: remove one of the two')
        seen.add(value)


def _check_match(match: HTTPRouteMatch | GRPCRouteMatch, path: Path) -> Iterator[Problem]:
    yield from _check_unique((each.name for each in match.headers), (*path, "headers"), "the header")
    if isinstance(match, HTTPRouteMatch):
        yield from _check_unique((each.name for each in match.queryParams), (*path, "queryParams"), "the parameter")


def _check_name(pair: HTTPHeader | HTTPHeaderMatch | HTTPQueryParamMatch, path: Path) -> Iterator[Problem]:
    yield from fields.check_header_name(pair.name, (*path, "name"))
    if len(pair.name) > _MAX_NAME_LENGTH:
        yield error((*path, "name"), f"this name is longer than {_MAX_NAME_LENGTH} characters")
    if not pair.value:
        yield error((*path, "value"), "the value is empty")
    yield from fields.check_header_value(pair.value, (*path, "value"))
    if not isinstance(pair, HTTPHeader) and pair.type is MatchType.REGULAR_EXPRESSION:
        yield from fields.check_regex(pair.value, (*path, "value"))


def _check_header_edits(edits: HTTPHeaderFilter, path: Path) -> Iterator[Problem]:
    yield from _check_unique((each.name for each in edits.set), (*path, "set"), "the header")
    yield from _check_unique((each.name for each in edits.add), (*path, "add"), "the header")
    yield from _check_unique(edits.remove, (*path, "remove"), "the header")
    # The YAML loader imports this module, and does not need the filters.
    from meshd.policy.headers.edits import FRAMING

    for verb, headers in (("set", edits.set), ("add", edits.add)):
        for index, header in enumerate(headers):
            if header.name.lower() in FRAMING:
                reason = "controls the message format or the connection, and cannot be changed: remove this entry"
                yield error((*path, verb, index, "name"), f'"{header.name}" {reason}')


def _check_path(match: HTTPPathMatch, path: Path) -> Iterator[Problem]:
    if match.type is PathMatchType.REGULAR_EXPRESSION or not match.value.startswith("/"):
        return  # The checks of the rule report these.
    value_path = (*path, "value")
    if not _PATH.fullmatch(match.value):
        yield error(value_path, f'"{match.value}" {fields.NEEDS_ENCODING}')
    elif found := _UNNORMALIZED_PATH.search(match.value):
        yield error(value_path, f'normalized paths never contain "{found[0]}", so this never matches')


def _check_method(match: GRPCMethodMatch, path: Path) -> Iterator[Problem]:
    if not match.service and not match.method:
        yield error(path, "set a service, a method, or both")
    for name, pattern in (("service", _GRPC_SERVICE), ("method", _GRPC_METHOD)):
        value = getattr(match, name)
        if value and match.type is MatchType.EXACT and not pattern.fullmatch(value):
            yield error((*path, name), f'"{value}" is not a valid gRPC {name}')
        elif value and match.type is MatchType.REGULAR_EXPRESSION:
            yield from fields.check_regex(value, (*path, name))


def _check_cors(cors: HTTPCORSFilter, path: Path) -> Iterator[Problem]:
    for index, origin in enumerate(cors.allowOrigins):
        if not _ORIGIN.fullmatch(origin):
            message = (
                f'"{origin}" is not an origin such as https://shop.example.com: a scheme, a host, and optionally a port'
            )
            yield error((*path, "allowOrigins", index), message)
    for name in ("allowHeaders", "exposeHeaders"):
        yield from fields.check_each(fields.check_header_name, getattr(cors, name), (*path, name))
    for name in ("allowOrigins", "allowMethods", "allowHeaders"):
        if len(getattr(cors, name)) > 1 and "*" in getattr(cors, name):
            yield error((*path, name), '"*" matches everything: remove it, or all others')


def _check_target(edit: HTTPRequestRedirectFilter | HTTPURLRewriteFilter, path: Path) -> Iterator[Problem]:
    yield from fields.check_optional(HOST.check, edit.hostname, (*path, "hostname"))
    for name in ("replaceFullPath", "replacePrefixMatch"):
        yield from fields.check_uri_path(getattr(edit.path, name, None) or "", (*path, "path", name))


def _check_listener(listener: Listener, path: Path) -> Iterator[Problem]:
    yield from _DOMAIN.check(listener.name, (*path, "name"))


def _check_address(address: GatewayAddress, path: Path) -> Iterator[Problem]:
    if address.type == "Hostname" and address.value:
        yield from check_gateway_host(address.value, (*path, "value"))


def _check_external_auth(authorizer: HTTPExternalAuthFilter, path: Path) -> Iterator[Problem]:
    for name, settings in (("http", authorizer.http), ("grpc", authorizer.grpc)):
        if settings is not None and authorizer.protocol.value != name.upper():
            yield error((*path, name), f"this needs protocol: {name.upper()}", at_value=False)
        for field in ("allowedHeaders", "allowedResponseHeaders"):
            names, list_path = getattr(settings, field, ()), (*path, name, field)
            yield from fields.check_count(names, _MAX_AUTHORIZER_HEADERS, list_path, "headers")
            yield from fields.check_each(fields.check_header_name, names, list_path)
    copied = () if authorizer.http is None else authorizer.http.allowedResponseHeaders
    for header_path, header in with_paths(copied, *path, "http", "allowedResponseHeaders"):
        if header.lower() in CONTROL_HEADERS:
            yield no_effect(header_path, f"{header} is never copied, because it controls the request: remove it")
    if authorizer.http is not None and authorizer.http.path:
        yield from _AUTHORIZER_PATH.check(authorizer.http.path, (*path, "http", "path"))


def _check_class(gateway_class: GatewayClass, path: Path) -> Iterator[Problem]:
    yield from _CONTROLLER.check(gateway_class.controllerName, (*path, "controllerName"))


_CLASS_RULES: Final[dict[type, Callable[[Any, Path], Iterator[Problem]]]] = {
    GRPCMethodMatch: _check_method,
    GRPCRouteMatch: _check_match,
    GatewayAddress: _check_address,
    GatewayClass: _check_class,
    HTTPCORSFilter: _check_cors,
    HTTPExternalAuthFilter: _check_external_auth,
    HTTPHeader: _check_name,
    HTTPHeaderFilter: _check_header_edits,
    HTTPHeaderMatch: _check_name,
    HTTPPathMatch: _check_path,
    HTTPQueryParamMatch: _check_name,
    HTTPRequestRedirectFilter: _check_target,
    HTTPRouteMatch: _check_match,
    HTTPURLRewriteFilter: _check_target,
    Listener: _check_listener,
}
"""Rules of single classes, in addition to the forms of their fields."""

"""Gateways with many sites, each of which has the same kind of rule."""

from __future__ import annotations

from tests.support.builders.resources import DRY_RUN, http_gateway, ingress_policy, mesh_config, resource
from tests.support.builders.scopes import USERS

FILTER_FILE = """
from meshd.policy import Answer
def plain(request):
    return Answer(403)
async def waiting(request):
    return Answer(403)
"""
"""The content of ``sites.py``."""
_PROVIDERS = mesh_config("extensionProviders: [{name: a, envoyExtAuthzHttp: {service: login.test, port: 80}}]")
_HOSTS = "hosts: [HOST, 'HOST:*']"


def _to(hosts=_HOSTS, paths="paths: ['/admin*']"):
    return f"to: [{{operation: {{{hosts}, {paths}}}}}]"


def _own(kind, *fields):
    return ingress_policy(kind, "NAME", *fields)


def _authorization(action, *, more="", to=_to(), **metadata):
    spec = f"{{action: {action}, {more}rules: [{{{to}}}]}}"
    return resource("AuthorizationPolicy", "NAME", spec, namespace="istio-system", **metadata)


def _header_policy(effect, authority="exact: HOST"):
    return _own("HeaderPolicy", f"rules: [{{match: [{{authority: {{{authority}}}}}], {effect}}}]")


_LIMITS = f"limits: [{{requests: 1, per: hour, {_to()}}}]"
_DESCRIPTOR = f"{{entries: [{{key: a, value: b}}], {_to()}}}"
RULES = {
    "nothing": "",
    "DENY": _authorization("DENY"),
    "DENY with a wildcard": _authorization("DENY", to=_to("hosts: [HOST, '*.HOST']")),
    "DENY with a prefix": _authorization("DENY", to=_to("hosts: ['HOST*']")),
    "DENY for a list of sites": _authorization("DENY", to=_to("hosts: [ALL]")).replace("NAME", "all"),
    "DENY in dry run": _authorization("DENY", annotations=DRY_RUN),
    "ALLOW": _authorization("ALLOW", to=_to(paths="notPaths: ['/admin*']")),
    "AUDIT": _authorization("AUDIT"),
    "CUSTOM": _authorization("CUSTOM", more="provider: {name: a}, "),
    "Password": _own("Password", USERS, _to()),
    "Password with a wildcard": _own("Password", USERS, _to("hosts: [HOST, '*.HOST']")),
    "AccessList": _own("AccessList", "action: ALLOW, by: remote.ip, entries: [192.0.2.0/24]", _to()),
    "RateLimit": _own("RateLimit", _LIMITS),
    "RateLimit in dry run": resource(
        "RateLimit", "NAME", f"{{{_LIMITS}}}", namespace="istio-system", annotations=DRY_RUN
    ),
    "RateLimit with headers": _own("RateLimit", _LIMITS, "rateLimitHeaders: true"),
    "RateLimit of a service": _own(
        "RateLimit",
        f"service: {{host: login.test, port: 80, domain: a, failureModeDeny: true, descriptors: [{_DESCRIPTOR}]}}",
    ),
    "Adapter": _own("Adapter", "file: sites.py, name: plain, timeout: 60s", _to()),
    "Adapter that waits": _own("Adapter", "file: sites.py, name: waiting, timeout: 60s", _to()),
    "HeaderPolicy": _header_policy("headers: {response: {set: {x-site: NAME}}}"),
    "HeaderPolicy with a regex": _header_policy(
        "headers: {request: {set: {x-site: NAME}}}", r"regex: 'NAME\.test(:\d+)?'"
    ),
    "HeaderPolicy that compresses": _header_policy("compression: {}"),
    "HeaderPolicy that rewrites": _header_policy("rewrite: {authority: inner.HOST}"),
}
"""The resource of one site, in which NAME and HOST are replaced. One with ALL serves all sites.

Protections cover /admin.
"""


def host_of_site(number):
    return f"s{number}.test"


def sites(count, rule, destination="web"):
    """A Gateway, and a route and a resource for each site. The route strips /v1."""
    route = f"route: [{{destination: {{host: {destination}}}}}]"
    http = f"[{{match: [{{uri: {{prefix: /v1/}}}}], rewrite: {{uri: /}}, {route}}}, {{{route}}}]"
    site = resource("VirtualService", "NAME", f"{{hosts: [HOST, '*.HOST'], gateways: [a], http: {http}}}")
    common = http_gateway("a") + (_PROVIDERS if "CUSTOM" in rule else "")
    if "[ALL]" in rule:
        hosts = [f"{each}, '{each}:*', '*.{each}'" for each in map(host_of_site, range(count))]
        common += rule.replace("[ALL]", f"[{', '.join(hosts)}]")
    else:
        site += rule
    texts = (site.replace("NAME", f"s{number}").replace("HOST", host_of_site(number)) for number in range(count))
    return common + "".join(texts)

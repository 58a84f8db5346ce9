"""The second dimension of the table: features that change the path, host, destination or process of a request."""

from __future__ import annotations

import json
import re
from collections.abc import Callable

import attrs

from tests.security.recipes.manual import SELECTOR, Check, Recipe
from tests.security.recipes.servers import MOVED, SERVERS
from tests.security.recipes.spellings import HOST, Request
from tests.support.builders.resources import http_gateway, resource

ALIAS = "alias.example.com"
V1 = {"prefix": "/v1/"}


@attrs.frozen
class Feature:
    rules: Callable[[str], list[dict]] = lambda _server: [{}]
    """The rules of the VirtualService for a server, without their condition on the header ``server``."""
    config: str = ""
    prefix: str = ""
    host: str = HOST
    """With these two, a client reaches the protected page."""
    page: str = ""
    """The page that the server gets instead of the protected one."""
    flags: tuple[str, ...] = ()
    refused: str = ""
    """A regular expression for the paths that Envoy refuses, because it cannot apply the feature to them."""

    def is_refused_by_envoy(self, request: Request) -> bool:
        return re.fullmatch(self.refused, request.target) is not None

    def routes(self) -> str:
        http = []
        for server in SERVERS:
            for rule in self.rules(server):
                match = rule.get("match", {}) | {"headers": {"server": {"exact": server}}}
                route = {} if "redirect" in rule else {"route": [_to(server)]}
                http.append(route | rule | {"match": [match]})
        spec = {"hosts": [HOST, ALIAS], "gateways": ["site"], "http": http}
        return http_gateway("site") + resource("VirtualService", "site", json.dumps(spec))

    def apply(self, recipe: Recipe) -> Recipe:
        return attrs.evolve(
            recipe,
            config=lambda: f"{recipe.config()}\n---\n{self.config}",
            checks=list(map(self._check, recipe.checks)),
        )

    def _check(self, check: Check) -> Check:
        request = attrs.evolve(check.request, target=self.prefix + check.request.target, host=self.host)
        allowed = check.allowed
        if allowed.target == check.request.target:
            allowed = attrs.evolve(allowed, target=request.target, host=self.host)
        secret = check.secret or f"served {self.page or check.request.target}."
        return attrs.evolve(check, request=request, allowed=allowed, secret=secret)


def _to(server, **more):
    return {"destination": {"host": f"{server}.test"}, **more}


def _before_default(**rule):
    return lambda _server: [rule, {}]


def _header_policy(**rule):
    spec = json.dumps({"selector": SELECTOR, "rules": [rule]})
    return resource("HeaderPolicy", "feature", spec, namespace="istio-system")


def _split_hosts(server):
    return [
        {
            "route": [
                _to(server, weight=50, headers={"request": {"set": {"host": each}}}) for each in (HOST, f"{HOST}:80")
            ]
        }
    ]


STRIP = {"uriRegexRewrite": {"match": "^/v[0-9]+/(.*)$", "rewrite": r"/\1"}}
PROTECTED = {"regex": "/(login|mcp|(admin|api|account|reports)/page)"}
FEATURES = {
    "policy prefix": Feature(
        config=_header_policy(match=[{"uri": V1}], rewrite={"uri": "/"}), prefix="/v1", refused="/v1/.*"
    ),
    "policy moves": Feature(
        config=_header_policy(match=[{"uri": PROTECTED}], rewrite={"uri": MOVED}),
        page=MOVED,
        refused=PROTECTED["regex"],
    ),
    "policy to host": Feature(config=_header_policy(rewrite={"authority": HOST}), host=ALIAS, refused=".*"),
    "policy from host": Feature(config=_header_policy(rewrite={"authority": ALIAS}), refused=".*"),
    "route prefix": Feature(_before_default(match={"uri": V1}, rewrite={"uri": "/"}), prefix="/v1"),
    "route regex": Feature(_before_default(rewrite=STRIP), prefix="/v1"),
    "route moves": Feature(_before_default(match={"uri": PROTECTED}, rewrite={"uri": MOVED}), page=MOVED),
    "route to host": Feature(_before_default(rewrite={"authority": HOST}), host=ALIAS),
    "route from host": Feature(_before_default(rewrite={"authority": "internal", **STRIP}), prefix="/v1"),
    "split": Feature(_split_hosts, host=ALIAS),
    "redirect": Feature(_before_default(match={"uri": {"regex": ".+/"}}, redirect={"uri": "/public/page"})),
    "error page": Feature(config=_header_policy(errorPage={"html": "sorry", "statuses": [401, 403, 429]})),
    "mirror": Feature(_before_default(mirror={"host": "nginx.test"})),
    "second service": Feature(_before_default(match={"uri": PROTECTED}, route=[_to("express")])),
    "workers": Feature(_before_default(rewrite=STRIP), prefix="/v1", flags=("--workers=2",)),
}

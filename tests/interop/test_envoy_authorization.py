"""A real Envoy as the oracle of policies: its RBAC filter, as Istio sets it up, gets the requests of ``tests/security``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import attrs
import pytest

from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.authz.filter import RequestAuthorization
from meshd.request.exchange import Exchange
from tests.support.builders.envoy import ANSWER, ROUTER, http_listener, named, typed
from tests.support.builders.exchanges import connection
from tests.support.builders.paths import ENVOY_MODES, ENVOYS, MODES, authorization
from tests.support.servers.envoy import raw_request, real_envoy

pytestmark = pytest.mark.slow

TEMPLATES = "type.googleapis.com/envoy.extensions.path.match.uri_template.v3.UriTemplateMatchConfig"
STATUSES = {"D": 403, "P": 200, "R": 400}


def path(kind: str, value: str) -> dict[str, object]:
    return {"url_path": {"path": {kind: value}}}


def template(text: str) -> dict[str, object]:
    return {"uri_template": {"name": "t", "typed_config": {"@type": TEMPLATES, "path_template": text}}}


FORBIDDEN = [
    path("exact", "/admin"),
    path("prefix", "/admin/"),
    path("suffix", ".key"),
    template("/orders/*/refund"),
    template("/files/**"),
]
"""What Istio makes of ``spellings.FORBIDDEN``."""


def listener_of(name: str, rules: Mapping[str, object], **more: object) -> dict[str, object]:
    """An HTTP listener whose requests one RBAC filter judges."""
    return http_listener(name, ANSWER, http_filters=[named("rbac", typed("rbac.v3.RBAC", rules=rules)), ROUTER], **more)


@pytest.fixture(scope="module")
def envoy(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, int]]:
    """Ports by normalisation."""
    rules = {"action": "DENY", "policies": {"p": {"permissions": FORBIDDEN, "principals": [{"any": True}]}}}
    listeners = [listener_of(mode, rules, **ENVOY_MODES.get(mode, {})) for mode in MODES]
    with real_envoy(tmp_path_factory.mktemp("envoy"), {"listeners": listeners}) as ports:
        yield ports


def test_what_is_written_down_is_what_envoy_does(envoy: dict[str, int]) -> None:
    for verdicts, targets in ENVOYS.items():
        for target in targets:
            found = [raw_request(envoy[mode], target)[0] for mode in MODES]
            assert found == [STATUSES[verdict] for verdict in verdicts], target


@attrs.frozen
class Rule:
    """One rule of one field: a field of an operation, or the header ``x``."""

    action: str
    field: str
    values: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()

    def istio(self) -> str:
        """The ``spec`` of its policy."""
        if self.field == "x":
            said = {"key": "request.headers[x]", "values": list(self.values), "notValues": list(self.excluded)}
            part = f"when: [{ {name: each for name, each in said.items() if each} }]"
        else:
            said = {self.field: list(self.values), f"not{self.field.capitalize()}": list(self.excluded)}
            part = f"to: [{{operation: { {name: each for name, each in said.items() if each} }}}]"
        return f"  action: {self.action}\n  rules: [{{{part}}}]\n"

    def envoy(self) -> dict[str, object]:
        """What Istio makes of it."""
        header = self.field == "x"
        some, list_, none = ("or_ids", "ids", "not_id") if header else ("or_rules", "rules", "not_rule")
        wanted = [{some: {list_: [self._match(each) for each in self.values]}}] if self.values else []
        if self.excluded:
            wanted.append({none: {some: {list_: [self._match(each) for each in self.excluded]}}})
        both, anything = [{"and_ids" if header else "and_rules": {list_: wanted}}], [{"any": True}]
        policy = {"permissions": anything if header else both, "principals": both if header else anything}
        return {"action": self.action, "policies": {"p": policy}}

    def _match(self, value: str) -> dict[str, object]:
        kind = "suffix" if value.startswith("*") else "prefix" if value.endswith("*") else "exact"
        match: dict[str, object] = {kind: value.strip("*")}
        if self.field == "paths":
            return {"url_path": {"path": {"safe_regex": {"regex": ".+"}} if value == "*" else match}}
        name = {"hosts": ":authority", "methods": ":method"}.get(self.field, self.field)
        match["ignore_case"] = self.field == "hosts"
        return {"header": {"name": name, **({"present_match": True} if value == "*" else {"string_match": match})}}


VALUES = {
    "hosts": ("a.ex", "*.ex", "a*", "*"),
    "methods": ("GET", "P*", "*T", "*"),
    "paths": ("/a", "/a*", "*b", "*"),
    "x": ("a", "a*", "*a", "*"),
}
ASKED: dict[str, list[dict[str, object]]] = {
    "hosts": [{"host": host} for host in (b"a.ex", b"A.EX", b"b.ex", b"a.ex:80", b"c", b"ex")],
    "methods": [{"method": method} for method in (b"GET", b"POST", b"PUT", b"DELETE")],
    "paths": [{"target": target} for target in (b"/a", b"/a?b", b"/ab", b"/x/b", b"/")],
    "x": [
        {"lines": b"".join(b"x: %b\r\n" % value for value in values)}
        for values in (
            (),
            (b"a",),
            (b"",),
            (b"ab",),
            (b"ba",),
            (b"c",),
            (b"a", b"c"),
            (b"c", b"a"),
            (b"a,b",),
            (b"c,a",),
        )
    ],
}


def rules() -> list[Rule]:
    found = []
    for action in ("ALLOW", "DENY"):
        for field, values in VALUES.items():
            found += [Rule(action, field, (each,)) for each in values]
            found += [Rule(action, field, (), (each,)) for each in values]
            found.append(Rule(action, field, values[1:2], values[:1]))
    return found


def asked(
    port: int, *, method: bytes = b"GET", target: bytes = b"/", host: bytes = b"h", lines: bytes = b""
) -> tuple[bool, Exchange]:
    """Whether Envoy lets a request pass; and the request for ourselves."""
    status = raw_request(port, target, *lines.splitlines(), host=host, method=method)[0]
    return status == 200, Exchange(connection(), RequestHead(method, target, host, Headers(lines)), 0.0)


def test_nothing_passes_that_envoy_stops(tmp_path_factory: pytest.TempPathFactory) -> None:
    judged = list(enumerate(rules()))
    listeners = [listener_of(str(number), rule.envoy()) for number, rule in judged]
    stricter = 0
    with real_envoy(tmp_path_factory.mktemp("envoy"), {"listeners": listeners}) as ports:
        for number, rule in judged:
            judge = RequestAuthorization(authorization(rule.istio()))
            for request in ASKED[rule.field]:
                theirs, exchange = asked(ports[str(number)], **request)  # type: ignore[arg-type]
                ours = judge.request(exchange) is None
                assert theirs or not ours, (rule, request)
                stricter += theirs != ours
    assert 0 < stricter < 25, "a host's ports, and members of lists"

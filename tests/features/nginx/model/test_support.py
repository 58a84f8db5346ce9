"""The table has every name of the controller, and the code does what the table says."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

from meshd.config.kinds.mesh.config import IngressNginxController
from meshd.config.model.mesh import Mesh
from meshd.features.nginx.model import snippets
from meshd.features.nginx.model.annotations import Annotations, RefusalScope
from meshd.features.nginx.model.support import ANNOTATIONS, DIRECTIVES, FLAGS, KEYS, Support
from tests.support.builders.documents import documents
from tests.support.mesh.nginx import SETTING, config_map, ingress
from tools.reference import ingress_nginx

INDEX = tomllib.loads(Path(__file__).with_name("index.toml").read_text())
FINDINGS = {Support.TUNING: [], Support.IGNORED: [False], Support.PROTECTING: [True]}
EXAMPLES = """
absolute_redirect off; add_header a b; allow all; auth_request_set $a b; break; client_max_body_size 1m; default_type a/b;
deny all; error_page 404 /a; expires 1d; gzip on; gzip_min_length 1; gzip_types a/b; if ($uri) { } ignore_invalid_headers on;
large_client_header_buffers 4 8k; limit_except GET { deny all; } location /a { internal; } more_clear_headers a;
more_clear_input_headers a; more_set_headers a:b; more_set_input_headers a:b; proxy_cookie_domain a b; proxy_cookie_path a b;
proxy_cookie_flags ~ secure; proxy_redirect a b; real_ip_header a; real_ip_recursive on; return 200; rewrite a b; satisfy any;
set $a b; sub_filter a b; sub_filter_last_modified on; sub_filter_once on; sub_filter_types *; underscores_in_headers on;
"""
TWINS = """
proxy_connect_timeout 1; proxy_hide_header a; proxy_intercept_errors on; proxy_next_upstream off; proxy_next_upstream_tries 1;
proxy_read_timeout 1; proxy_send_timeout 1; proxy_set_header a b; proxy_ssl_name a; proxy_ssl_server_name on;
"""
[DOCUMENT] = documents(ingress())


def carried_out(table) -> set[str]:
    return {name for name, entry in table.items() if entry.support not in FINDINGS}


def findings(snippet: str, level=snippets.Level.LOCATION) -> list[bool]:
    annotations = Annotations(DOCUMENT, {"snippet": snippet}, "", {})
    snippets.read_snippet(annotations, "snippet", level)
    return [part.protects for part, _ in annotations.unsupported()]


def test_no_name_is_missing() -> None:
    assert set(DIRECTIVES) == set(" ".join(INDEX["directives"].values()).split())
    for name, table in {"annotations": ANNOTATIONS, "keys": KEYS, "flags": FLAGS}.items():
        assert set(table) == set(INDEX[name].split())


def test_each_other_directive_has_the_finding_of_its_group() -> None:
    assert findings("auth_ldap on;") == [True]
    for name in DIRECTIVES.keys() - carried_out(DIRECTIVES) - {"split_clients"}:
        assert findings(f"{name} SecRuleEngine;") == FINDINGS[DIRECTIVES[name].support], name
    assert findings("ssl_verify_client off; merge_slashes on; ssl_protocols TLSv1.3 TLSv1.2;") == []
    assert findings("ssl_verify_client on; merge_slashes off; ssl_protocols TLSv1.3;") == [True] * 3


def test_each_supported_directive_has_a_translation() -> None:
    inner, outer = (
        EXAMPLES + TWINS + TWINS.replace("proxy_", "grpc_"),
        "map $uri $b { } geo $c { } set_real_ip_from ::1; ssl_ciphers HIGH;",
    )
    assert findings(inner) == findings(outer, snippets.Level.HTTP) == []
    assert set(re.findall(r"(?:^|[;{}])\s*(\w+)", inner + outer)) == carried_out(DIRECTIVES)
    twins = {name.replace("proxy_", "grpc_") for name in carried_out(DIRECTIVES)}
    assert twins & set(DIRECTIVES) <= carried_out(DIRECTIVES)


def test_each_other_annotation_and_key_has_the_finding_of_its_group() -> None:
    rules = {"modsecurity-snippet": "SecRuleEngine On"}
    annotations, keys = (dict.fromkeys(each.keys() - carried_out(each), "1") | rules for each in (ANNOTATIONS, KEYS))
    of_ingress = Mesh.of(documents(SETTING + ingress(annotations))).nginx.unsupported
    of_map = Mesh.of(documents(SETTING + config_map(keys))).nginx.controller_unsupported
    for table, names, found in ((ANNOTATIONS, annotations, of_ingress), (KEYS, keys, of_map)):
        [parts] = found.values()
        for name in names:
            own = [each.protects for each in parts if each.path[-1].rpartition("/")[2] == name]
            assert own == FINDINGS[table[name].support], name


@pytest.mark.slow
def test_the_conversion_reads_each_supported_annotation_and_key(monkeypatch) -> None:
    read, peek = {"Ingress": set(), "ConfigMap": set()}, Annotations.peek

    def record(self, name):
        read[self.document.kind].add(name)
        read["ConfigMap"].add(self._setting_for(name))
        return peek(self, name)

    monkeypatch.setattr(Annotations, "peek", record)
    switches = ("allow-backend-server-header", "enable-brotli", "use-gzip", "use-forwarded-headers")
    keys = dict.fromkeys(KEYS, "") | dict.fromkeys(switches, "true") | {"global-auth-url": "http://login.test/"}
    own = ingress({"auth-type": "basic", "backend-protocol": "HTTPS", "proxy-ssl-secret": "a"})
    ports = config_map(
        {"22": "default/web:9080"}, name="ingress-nginx-tcp", labels={"app.kubernetes.io/name": "ingress-nginx"}
    )
    ports += "---\n{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 9080}]}}\n"
    Mesh.of(documents(SETTING))
    Mesh.of(documents(SETTING + config_map(keys) + ports + own + ingress({"canary": "true"}, name="canary")))
    assert not carried_out(ANNOTATIONS) - read["Ingress"]
    assert sorted(carried_out(KEYS) - read["ConfigMap"]) == []


def test_each_supported_flag_has_a_field() -> None:
    page = Path(__file__).parents[4] / "docs" / "kubernetes" / "ingress-nginx.md"
    fields = dict(re.findall(r"\| `(\w+)` \| `--([\w-]+)` \|", page.read_text()))
    assert set(fields.values()) == carried_out(FLAGS)
    assert all(hasattr(IngressNginxController(), each) for each in fields)


def test_no_name_leaves_its_group_in_the_manual() -> None:
    assert (Path(__file__).parents[4] / "docs/reference/ingress-nginx-index.md").read_text() == ingress_nginx.page()


@pytest.mark.parametrize(
    ("level", "closing", "others"),
    [
        (
            "HTTP",
            "return 403; | if ($uri) { return 403; } | location /a { } | server { listen 1; listen 80; }",
            "map $uri $connection_upgrade { } | server { listen 1; server_name a; } | proxy_set_header a $unknown;",
        ),
        (
            "SERVER",
            "limit_except GET { } | map $uri $a { }",
            "location /a { set $a b; } | location @a { if ($uri) { a; } }",
        ),
        (
            "LOCATION",
            (
                "limit_except { } | limit_except GET { gzip on; } | other GET { } | location @a { } | set a b; | set $uri a;"
                " | if ($uri) { if ($uri) { return 403; } } | if ($unknown) { add_header a b; return 403; } | if { return 403; }"
                " | if [$uri) { return 403; } | more_set_input_headers host:a; | stub_status; | location /a { set $a b; }"
            ),
            "if ( $uri ) { return 403; } | if ($unknown) { add_header a b; }",
        ),
        ("AUTH", "rewrite a b; | set $a $uri; | deny all;", "return 200; | proxy_set_header a $uri;"),
    ],
)
def test_a_protection_in_the_wrong_place_or_form_closes(level, closing, others) -> None:
    assert [
        each for each in f"{closing} | {others}".split(" | ") if any(findings(each, snippets.Level[level]))
    ] == closing.split(" | ")


def test_a_value_without_an_effect_is_no_finding() -> None:
    annotations = Annotations(DOCUMENT, {"plugins": "OFF", "default-type": "text/html", "unknown": "a"}, "", {})
    annotations.report_if_enabled(KEYS)
    assert list(annotations.unsupported()) == findings("if ($uri) { expires 1d; }") == []


@pytest.mark.parametrize(
    ("name", "value", "setting", "expected"),
    [
        ("ssl-redirect", "1", "2", "1"),
        ("ssl-redirect", "", "2", "2"),
        ("ssl-redirect", "a", "2", "2"),
        ("ssl-redirect", "a", "b", ""),
        ("satisfy", "", "2", ""),
        ("satisfy", "a", "2", ""),
        ("auth-url", "", "", "3"),
    ],
)
def test_which_annotations_a_setting_replaces(name, value, setting, expected) -> None:
    annotations = Annotations(DOCUMENT, {name: value, "secret": "other/a"}, "", {name: setting, "global-auth-url": "3"})
    annotations.uses_global_auth = True
    assert (annotations.text(name, "[0-9]"), annotations.secret("secret", RefusalScope.PATHS)) == (expected, "")

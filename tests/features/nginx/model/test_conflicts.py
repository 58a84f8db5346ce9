"""The combinations of directives that get a finding, each beside a usual one that gets none."""

from __future__ import annotations

import pytest

from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.mesh.nginx import SETTING, config_map, ingress

LOGIN = {"auth-url": "http://login.test/"}
INNER = "location ~ /a { deny all; }"


def findings(text: str) -> list[bool]:
    return [part.protects for part in Mesh.of(documents(SETTING + text)).nginx.unsupported["default", "web"]]


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize(
    ("server", "own", "more", "expected"),
    [
        ("", "limit_except GET { allow all; } set $a b;", {}, [False]),
        ("", "limit_except GET { deny all; } set $a b;", {}, []),
        ("", "limit_except GET { deny all; } set $a b; satisfy any;", LOGIN, [False]),
        ("", "limit_except GET { allow all; }", {"auth-url": "http://login.test/$ingress_name"}, [False]),
        ("", "limit_except GET { allow all; }", LOGIN, []),
        ("rewrite ^/(.*) /app/$1;", "", LOGIN, [False]),
        ("rewrite ^/old /new; if ($http_a) { return 403; }", "", LOGIN, []),
        ("if ($uri !~ ^/app) { return 200; }", "", LOGIN, [False]),
        ("if ($pass_port) { return 200; }", "", LOGIN, [False]),
        ("if ($arg_a != b) { return 200; }", "", LOGIN, [False]),
        ("if ($uri = /health) { return 200; } if ($request_method = OPTIONS) { return 204; }", "", LOGIN, []),
        ("error_page 403 = /a;", "", LOGIN | {"auth-snippet": "return 403;"}, [False]),
        ("more_set_input_headers 'a: $uri';", "", LOGIN, [False]),
        ("more_clear_input_headers a;", "", LOGIN, []),
        ("location ~ b { deny all; }", INNER, {}, [False]),
        ("location ~ b { rewrite ^ /c last; }", INNER, {}, [True]),
        ("location /b { rewrite ^ /c last; }", INNER, {}, []),
        ("", "proxy_set_header a b;", {"backend-protocol": "GRPC"}, [False]),
        ("", "proxy_redirect ~^/(.*) /a/$1; add_header a $1;", {}, [False]),
        ("", "proxy_redirect ~^/(.*) /a/$1; add_header a b;", {}, []),
        (f"location /b {{ {INNER} }}", "", {"use-regex": "true"}, [True]),
        (f"location /b {{ {INNER} }}", "", {}, []),
        ("", "error_page 302 /a;", {}, [False]),
        ("", "set $name a; if ($uri ~ (?<name>b)) { } if ($name = b) { return 403; }", {}, [True]),
    ],
)
def test_findings(server: str, own: str, more: dict[str, str], expected: list[bool]) -> None:
    assert findings(ingress({"server-snippet": server, "configuration-snippet": own, **more})) == expected


def test_an_annotation_that_nginx_ignores() -> None:
    text = ingress({"disable-proxy-intercept-errors": "true"})
    assert (findings(text), findings(text + config_map({"custom-http-errors": "500"}))) == ([], [False])

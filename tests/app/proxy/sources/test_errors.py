"""A start without usable files names the error and the next step."""

from __future__ import annotations

import json

import pytest
import trio

from meshd.app.control.store_url import check_store
from meshd.config.documents.starter import MINIMAL_GATEWAY
from meshd.config.model.proxy import ProxyAttributes
from meshd.errors import StartError
from tests.support.builders.resources import app_policy
from tests.support.mesh.static import load_static_source

FILES = [
    ("Envoy", "static_resources:\n  listeners: []\n"),
    ("Traefik", "http:\n  routers:\n    app: {service: app}\n"),
    ("Traefik", '[http.routers.app]\nservice = "app"\n'),
    ("Traefik", "apiVersion: traefik.io/v1alpha1\nkind: IngressRoute\nmetadata: {name: a}\n"),
    ("Kong", '_format_version: "3.0"\nservices: []\n'),
    ("APISIX", "routes:\n- uri: /\n#END\n"),
    ("Contour", "apiVersion: projectcontour.io/v1\nkind: HTTPProxy\nmetadata: {name: a}\n"),
    ("Spring Cloud Gateway", "spring:\n  cloud: {gateway: {}}\n"),
    ("nginx", "server {\n  location / { proxy_pass http://app; }\n}\n"),
    ("Caddy", ":80 {\n\treverse_proxy :8080\n}\n"),
    ("Caddy", '{"apps": {"http": {"servers": {"a": {"routes": [{"handle": [{"handler": "reverse_proxy"}]}]}}}}}'),
    ("HAProxy", "frontend web\n  bind :80\n"),
    ("Apache httpd", "<VirtualHost *:80>\n</VirtualHost>\n"),
]


def start(path):
    snapshots = []
    scope = ProxyAttributes(kind="gateway", labels=(("istio", "ingressgateway"),))

    async def load():
        load_static_source(path, scope, snapshots.append)

    trio.run(load)
    return snapshots[0]


def error_of(path):
    with pytest.raises(StartError) as raised:
        start(path)
    assert raised.value.exit_code == 65
    return str(raised.value)


def test_a_link_to_a_missing_directory_prevents_the_start(tmp_path):
    (tmp_path / "gateway.yaml").write_text(MINIMAL_GATEWAY)
    (tmp_path / "policies").symlink_to("../unmounted")
    assert "the target of this link is missing" in error_of(tmp_path)


@pytest.mark.fast_sample(5)
@pytest.mark.parametrize(("proxy", "text"), FILES)
def test_another_proxy_is_named(tmp_path, proxy, text):
    (tmp_path / "gw.yaml").write_text(text)
    for path in (tmp_path / "gw.yaml", tmp_path):
        message = error_of(path)
        assert f"gw.yaml looks like configuration for {proxy}\n" in message
        assert MINIMAL_GATEWAY.rstrip() in message


def test_an_unknown_format_gets_an_example_that_runs(tmp_path, caplog):
    file = tmp_path / "gw.yaml"
    file.write_text("listen: 80\nroutes: []\n")
    problem, _, example = error_of(file).partition("\n\n")
    assert "without apiVersion and kind" in problem
    assert "without apiVersion and kind" in caplog.text
    file.write_text(example)
    assert [each.port for each in start(file).listeners] == [8000]


@pytest.mark.parametrize("text", [MINIMAL_GATEWAY.replace("servers", "severs"), "apiVersion: v1\nkind: ["])
def test_an_invalid_resource_gets_only_its_error(tmp_path, text):
    (tmp_path / "gw.yaml").write_text(f"# replaces proxy_pass of nginx\n{text}")
    [line] = error_of(tmp_path / "gw.yaml").splitlines()
    assert f"in the configuration: {tmp_path}/gw.yaml:" in line
    assert "meshd init" not in line


def test_a_missing_file_or_store_points_to_init(tmp_path):
    assert "no such file or directory; `meshd init`" in error_of(tmp_path / "gw.yaml")
    with pytest.raises(StartError, match="meshd init"):
        check_store(tmp_path / "config")


async def test_a_failed_analysis_is_among_the_findings(tmp_path, monkeypatch, expected_bugs):
    monkeypatch.setattr("meshd.analysis.protections.findings.standalone_findings", lambda *_, **__: 1 / 0)
    file = tmp_path / "gw.yaml"
    file.write_text(MINIMAL_GATEWAY + app_policy("AuthorizationPolicy", "edge"))
    source = load_static_source(file, ProxyAttributes(kind="gateway", labels=(("app", "edge"),)), lambda _: None)
    rows = json.loads((await source.pages()["/findings"].page({})).body)
    assert ("MD0199", "Warning") in [(row["code"], row["level"]) for row in rows]
    assert expected_bugs()

"""Without an optional library, only its feature fails, and the message names the package."""

from __future__ import annotations

import gzip
import subprocess
import sys

import pytest

from meshd import optional
from meshd.policy.lua import check
from meshd.protocol.snapshot import pcre
from meshd.testing import respond
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import envoy_filter
from tests.support.builders.tokens import basic
from tests.support.features import needs_features
from tests.support.mesh.nginx import SETTING, config_map, ingress, secret, serve
from tools.requirements import OPTIONAL

CODE = "function envoy_on_request(h) if h:headers():get('bad') then h:respond({[':status'] = '403'}, '') end end"
LUA = {"@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua", "inlineCode": CODE}
SCRIPT = envoy_filter(
    patch("HTTP_FILTER", "INSERT_FIRST", {"name": "envoy.lua", "typed_config": LUA}, "SIDECAR_INBOUND"), app="web"
)
SNIPPETS = config_map({"allow-snippet-annotations": "true"})
PATH = ingress({"use-regex": "true"}, "~/x(?!y)")
CONDITION = SNIPPETS + ingress({"configuration-snippet": 'if ($uri ~ "^/(?!x)") { return 403; }'})
MAP = config_map({"allow-snippet-annotations": "true", "http-snippet": 'map $uri $bad { "~^/(?!x)" 1; }'})
MAP += ingress({"configuration-snippet": "if ($bad) { return 403; }"})
OTHER = ingress(name="other", host="b.test", to="other")


@pytest.fixture(autouse=True)
def without_libraries(monkeypatch):
    cached = (optional.library_problem, check.script_problem, pcre.find_groups)

    def clear_caches():
        for function in cached:
            function.cache_clear()

    for module in (optional.BCRYPT_LIBRARY, optional.BROTLI_LIBRARY, optional.LUA_LIBRARY, optional.PCRE_LIBRARY):
        monkeypatch.setitem(sys.modules, module, None)
    clear_caches()
    yield
    clear_caches()


@needs_features("nginx")
@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("missing_in", ["proxy", "control plane"])
@pytest.mark.parametrize(
    ("document", "package"),
    [(ingress() + "---\n" + SCRIPT, "lupa"), (PATH, "pcre2"), (CONDITION, "pcre2"), (MAP, "pcre2")],
    ids=["script", "path", "condition", "map"],
)
async def test_only_the_feature_fails_closed(mesh, monkeypatch, caplog, document, package, missing_in):
    from meshd.features.nginx.model import syntax

    if missing_in == "proxy":
        monkeypatch.setattr(check, "script_problem", lambda _: "")
        monkeypatch.setattr(syntax, "library_problem", lambda _: "")
    gateway = await serve(mesh, document, OTHER, other=respond(200))
    answer = await gateway.call("GET http://a.test/x")
    assert answer.status >= 403
    assert f"needs the Python package {package}" in f"{answer} {[vars(each) for each in caplog.records]}"
    assert (await gateway.call("GET http://b.test/")).status == 200


@needs_features("nginx")
async def test_only_bcrypt_passwords_fail_closed(mesh):
    users = secret("users", {"auth": f"ann:{{PLAIN}}secret\nbob:$2y$04${'.' * 53}"})
    gateway = await serve(mesh, ingress({"auth-type": "basic", "auth-secret": "users"}), users)
    assert (await gateway.call("GET http://a.test/", headers=basic("ann:secret"))).status == 200
    answer = await gateway.call("GET http://a.test/", headers=basic("bob:secret"))
    assert answer.status == 503
    assert "needs the Python package bcrypt, which is not installed" in str(answer)


@pytest.mark.slow
async def test_gzip_replaces_brotli(mesh, caplog):
    settings = config_map({"enable-brotli": "true", "use-gzip": "true"})
    gateway = await serve(mesh, settings, ingress(), web=respond(200, "a" * 300, {"content-type": "text/html"}))
    answer = await gateway.call("GET http://a.test/", headers={"accept-encoding": "br, gzip"})
    assert gzip.decompress(answer.body) == b"a" * 300
    assert "needs the Python package brotlicffi" in caplog.text


@pytest.mark.slow
def test_all_modules_load_and_analyze_names_the_packages(tmp_path):
    (tmp_path / "mesh.yaml").write_text(f"{SETTING}\n---\n{SCRIPT}{PATH}")
    code = f"""if True:
        import importlib, pkgutil, sys
        sys.modules.update(dict.fromkeys({OPTIONAL}))
        import meshd.cli.main
        for module in pkgutil.walk_packages(meshd.__path__, "meshd."):
            importlib.import_module(module.name)
        meshd.cli.main.main()
    """
    done = subprocess.run(
        [sys.executable, "-c", code, "analyze", tmp_path], capture_output=True, text=True, check=False
    )
    for package in ("lupa", "pcre2"):
        assert f"needs the Python package {package}" in " ".join(done.stdout.split()), done.stderr

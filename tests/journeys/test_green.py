"""A correct mesh is green: a site with the recipes of the manual, and the files of examples/."""

from __future__ import annotations

import json
import re
import shutil
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
import yaml

from meshd.analysis.analyzers.delayed import GRACE_PERIOD
from meshd.config.documents.offline import load
from meshd.config.kinds.problems import Level
from meshd.testing import Action, Mesh, Received, respond
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import ingress_policy, ingress_routes, manifest
from tests.support.features import needs_features
from tests.support.findings import gateway, problems, read_files, sidecar
from tests.support.mesh.rollouts import RolloutControl
from tests.support.system.pages import example
from tests.support.system.paths import EXAMPLES, ROOT
from tests.support.system.programs import run_command

EXPIRY_ALERTS = {"CertificateNotRenewed", "RootCertificateExpires", "WebsiteCertificateExpires"}
SITE = "https://shop.example.com"
EMAIL = "x-auth-request-email"
API = [{"operation": {"paths": ["/api/*"]}}]
ROUTE = """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop, shop.example.com]
  gateways: [mesh, public]
  http: [{route: [{destination: {host: shop, port: {number: 80}}}]}]
"""


@pytest.fixture
def mesh_options(mesh_options: dict[str, object], tmp_path: Path) -> dict[str, object]:
    """The proxies read their lists from this directory."""
    (tmp_path / "partners.txt").write_text("key-1\nkey-2\n")
    return mesh_options | {"beside": tmp_path}


def oauth2_proxy(request: Received) -> Action:
    if request.headers.get("cookie") == "session=ann":
        return respond(200, headers={EMAIL: "ann@example.com"})
    return respond(302, headers={"location": "https://login.example.com/"})


def recipes(login_address: str) -> Iterator[dict]:
    """The resources of the pages. Partners use /api/ with a key, and people log in for the rest."""
    https = example("gateway/https.md", "kind: Gateway")
    yield yaml.safe_load(https.replace("tls: {mode: SIMPLE}", "tls: {mode: SIMPLE, credentialName: shop-tls}"))
    login = example("security/login-page.md", "extensionProviders").replace("127.0.0.1", login_address)
    yield from yaml.safe_load_all(login.replace("rules: [{}]", "rules: [{to: [{operation: {notPaths: [/api/*]}}]}]"))
    keys = yaml.safe_load(example("security/allow-and-block-lists.md", "file: partners.txt"))
    limit = yaml.safe_load(example("traffic/rate-limits.md", "name: customers", "requests: 100\n"))
    keys["spec"]["to"] = limit["spec"]["limits"][0]["to"] = API
    yield from (keys, limit, yaml.safe_load(ROUTE))
    # Without it, other machines could call the shop around its login.
    yield manifest("PeerAuthentication", "default", namespace="istio-system") | {"spec": {"mtls": {"mode": "STRICT"}}}


def assert_alerts(directory: Path, now: float, cases: list[tuple[dict[str, str], set[str]]]) -> None:
    """Each case has metrics pages by instance, whose traffic repeats each minute, and the alerts that then fire."""

    def series(instance: str, line: str) -> dict[str, str]:
        sample, _, value = line.rpartition(" ")
        name, _, labels = sample.removesuffix("}").partition("{")
        # The clock of promtool starts at 0.
        number = float(value) - (now if "timestamp" in name else 0)
        step = number if name.endswith(("_total", "_bucket", "_count", "_sum")) else 0
        return {"series": f'{name}{{instance="{instance}",{labels}}}', "values": f"{number:f}+{step:f}x20"}

    tests = []
    for pages, alerts in cases:
        lines = [(instance, line) for instance, page in pages.items() for line in page.splitlines() if line[:1] != "#"]
        firing = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts]
        query = {
            "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": "20m",
            "exp_samples": firing,
        }
        tests.append({"interval": "1m", "input_series": [series(*each) for each in lines], "promql_expr_test": [query]})
    rules = next(path for folder in (ROOT / "meshd", EXAMPLES) for path in folder.rglob("alerts.yaml"))
    (directory / "test.json").write_text(json.dumps({"rule_files": [str(rules)], "tests": tests}))
    result = run_command(["promtool", "test", "rules", str(directory / "test.json")])
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")
async def test_a_site_with_all_recipes_is_green(mesh: Mesh, tmp_path: Path) -> None:
    now = mesh.wall_clock()
    ca = make_ca(not_before=now, not_after=now + 365 * 86400)
    certificate = ca.issue(None, dns=("shop.example.com",), not_before=now, not_after=now + 90 * 86400)
    secret = manifest("Secret", "shop-tls", namespace="istio-system")
    secret["stringData"] = {"tls.key": certificate.key_pem, "tls.crt": certificate.chain_pem}
    shop = mesh.service("shop", v1=200, v2=200)
    login = mesh.service("oauth2-proxy", oauth2_proxy, port=4180, sidecar=False)
    door = await mesh.gateway()
    await shop["v2"].proxy.stop()
    await mesh.apply(*map(json.dumps, (secret, *recipes(login.workload.address.host))))
    mesh.put(example("traffic/canary.md", "kind: Rollout"), "rollout.yaml")
    components = mesh.control.components

    async def wait_for_rollout(phase: str) -> None:
        with trio.fail_after(60):
            while [each.phase for each in RolloutControl(components).rows()] != [phase]:
                await mesh.sleep(0.5)
        await mesh.sleep(2)
        await mesh.settled()

    await wait_for_rollout("stable")
    shop["v2"].proxy.start()
    await wait_for_rollout("progressing")

    async def call(path: str, **headers: str):
        lines = {name.replace("_", "-"): value for name, value in headers.items()}
        return await door.call("GET", f"{SITE}{path}", headers=lines, trust=ca.root_pem)

    plaintext = await door.call("GET http://shop.example.com/cart", headers={"cookie": "session=ann"})
    assert plaintext.headers["location"] == f"{SITE}/cart"
    assert (await call("/cart", x_api_key="key-1")).status == 302
    assert (await call("/cart", cookie="session=ann")).status == 200
    assert shop.requests[-1].headers[EMAIL] == "ann@example.com"
    assert (await call("/api/orders", cookie="session=ann", x_api_key="other")).status == 403
    answers = [await call("/api/orders", x_api_key="key-1") for _ in range(105)]
    assert Counter(each.status for each in answers) == {200: 100, 429: 5}
    versions = Counter(each.served_by for each in answers)
    assert versions["shop-v1"] > versions["shop-v2"] > 0
    assert (await call("/api/orders", x_api_key="key-2")).status == 200

    await mesh.sleep(GRACE_PERIOD + 30)
    findings = await mesh.control.program.pipeline.current_findings()
    assert [each for each in findings if each.level is not Level.INFO] == []
    assert [(each.phase, each.canary) for each in RolloutControl(components).rows()] == [("progressing", "v2")]
    await components.check_metrics.update()
    pages = {each.name: b"".join(each.engine.deps.registry.render()).decode() for each in mesh.proxies}
    pages["control"] = b"".join(components.registry.render()).decode()
    states = [line for line in pages["control"].splitlines() if line.startswith("meshd_control_check_state")]
    assert {float(line.rpartition(" ")[2]) for line in states} == {0}, states
    failing = {name: page.replace('response_code="200"', 'response_code="503"') for name, page in pages.items()}
    late = {name: re.sub(r"(?m)^(meshd_\w+_warning_timestamp\S+) .*", r"\1 0", page) for name, page in pages.items()}
    assert_alerts(tmp_path, mesh.wall_clock(), [(pages, set()), (failing, {"ManyErrors"}), (late, EXPIRY_ALERTS)])

    # The last part needs a mesh at rest, but a release advances with time and reacts to a restart of its instances.
    await mesh.delete("rollout.yaml")
    await mesh.sleep(15)


@pytest.mark.slow
@pytest.mark.undisturbed(reason="it sends no requests")
@pytest.mark.parametrize("threaded", ["false", "true"])
async def test_a_missing_filter_is_not_green(mesh: Mesh, tmp_path: Path, threaded: str) -> None:
    async def wait_for(*texts: str) -> None:
        with trio.move_on_after(60):
            while len(mesh.control.findings) != len(texts):
                await mesh.sleep(0.5)
        assert all(text in each.message for text, each in zip(texts, mesh.control.findings, strict=True))

    def adapter(timeout: str) -> str:
        return ingress_policy("Adapter", "plans", "file: plans.py", f"threaded: {threaded}", f"timeout: {timeout}")

    await mesh.gateway()
    mesh.put(ingress_routes("*", "{directResponse: {status: 200}}"), "site.yaml")
    for timeout in ("1s", "2s"):
        mesh.put(adapter(timeout), "adapter.yaml")
        await mesh.settled()
        await mesh.sleep(5)
        await wait_for("cannot load the Python filter: ")
    (tmp_path / "plans.py").write_text("def adapter(request):\n    return None\n")
    await wait_for()
    (tmp_path / "plans.py").unlink()
    await wait_for("the previous code remains active")
    await mesh.delete("adapter.yaml")
    await wait_for()


@pytest.mark.slow
@pytest.mark.undisturbed(reason="it sends no requests")
async def test_a_filter_with_previous_code_is_recognized_in_other_words(
    mesh: Mesh, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr("meshd.policy.adapters.loader.PREVIOUS_CODE_ACTIVE", " (other words)")
    file = tmp_path / "plans.py"
    file.write_text("def adapter(request):\n    return None\n")
    await mesh.gateway()
    mesh.put(ingress_routes("*", "{directResponse: {status: 200}}"), "site.yaml")
    mesh.put(ingress_policy("Adapter", "plans", "file: plans.py"), "adapter.yaml")
    await mesh.settled()
    file.unlink()
    await mesh.sleep(30)
    (failure,) = mesh.control.components.api.operator_handlers.changes.rollout.rejected_parts(())
    assert (failure.fails_wait, "other words" in failure.problem) == (True, True)


def test_files_may_leave_a_certificate_to_acme() -> None:
    """Only a running control plane knows whether it has ``--acme``. Without it, the control plane rejects the Gateway."""
    loaded = load(["-"], stdin=example("gateway/https.md", "kind: Gateway"))
    assert [(each.code, each.level) for each in loaded.findings] == [("MD0147", Level.INFO)]


BOOKINFO = ROOT / "meshd/features/up/demo/store"
ROUTES = sorted((EXAMPLES / "testing/routes").glob("*.yaml"))
HELLO = [*(sidecar("hello", labels=(("version", each),)) for each in ("v1", "v2")), sidecar("client", 0)]


def bookinfo_members():
    from meshd.features.up.demo import plan

    versions = [sidecar(name, 9080, labels=(("version", version),)) for name, version in plan.VERSIONS]
    return [*versions, gateway()]


@needs_features("up")
@pytest.mark.slow
@pytest.mark.undisturbed(reason="no mesh runs")
def test_the_examples_are_green() -> None:
    examples = [
        *(([BOOKINFO, *more], bookinfo_members()) for more in ([], *([each] for each in ROUTES))),
        (sorted(EXAMPLES.glob("quickstart/*.yaml")), HELLO),
        ([EXAMPLES / "containers/mesh"], HELLO),
        *(([EXAMPLES / each], None) for each in ("traffic/mesh", "gateway/ingress.yaml", "security/gateway.yaml")),
    ]
    found = [(paths[-1].name, each) for paths, members in examples for each in problems(read_files(paths), members)]
    # This example delays all requests, to show a timeout.
    assert [(name, each.code) for name, each in found] == [("ratings-two-seconds.yaml", "MD0020")], found

"""Without a feature, its commands and kinds are refused, and the traffic that it would protect is closed.

`python -m tools.without` runs all other fast tests without a feature.
"""

import json
import sys

import pytest

from tests.support.builders.resources import app_service, resource
from tests.support.features import needs_all_features
from tests.support.mesh.nginx import SETTING, ingress
from tests.support.system.programs import run_command

pytestmark = [pytest.mark.slow, needs_all_features]

PROGRAM = """
import sys
from meshd.features import FEATURES

feature = sys.argv.pop(1)
del FEATURES[feature]
sys.modules[f"meshd.features.{feature}"] = None

from meshd.cli.main import main
main()
"""
WEB = app_service("web", "{name: http, port: 9080}")
MIXER_RULE = """
---
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: deny, namespace: default}
spec: {match: 'request.path == "/admin"', actions: [{handler: deny.denier, instances: [all.checknothing]}]}
"""


@pytest.fixture
def meshd_without(tmp_path):
    def run(feature, words, text=""):
        (tmp_path / "mesh.yaml").write_text(text)
        return run_command([sys.executable, "-c", PROGRAM, feature, *words.split()], cwd=tmp_path)

    return run


def errors_of(result):
    assert result.returncode == 1, result.stderr
    return {
        (finding["origin"], finding["code"]) for finding in json.loads(result.stdout) if finding["level"] == "Error"
    }


@pytest.mark.parametrize(
    ("feature", "words", "problem"),
    [
        ("up", "up", "No such command 'up'"),
        ("mixer", "eval true", "No such command 'eval'"),
        ("rollouts", "rollout status", "No such command 'rollout'"),
        ("docker", "rollout deploy web", "No such command 'deploy'"),
        ("docker", "agent --docker", "No such option: --docker"),
    ],
)
def test_its_commands_are_unknown(meshd_without, feature, words, problem):
    result = meshd_without(feature, words)
    assert (result.returncode, problem in result.stderr) == (2, True), result.stderr


def test_a_rule_of_mixer_refuses_all_requests_of_its_namespace(meshd_without):
    text = WEB + MIXER_RULE
    assert errors_of(meshd_without("mixer", "analyze mesh.yaml -o json", text)) == {("rule default/deny", "MD0160")}
    explained = meshd_without(
        "mixer", "explain GET http://web:9080/ --mode inbound --labels app=web -f mesh.yaml -o json", text
    )
    assert json.loads(explained.stdout)["status"] == 403


def test_no_gateway_serves_an_ingress_of_nginx(meshd_without):
    text = SETTING + WEB + ingress({"allowlist-source-range": "192.0.2.0/24"})
    assert ("Ingress default/web", "MD0160") in errors_of(meshd_without("nginx", "analyze mesh.yaml -o json", text))
    explained = meshd_without("nginx", "explain GET http://a.test/ --through ingressgateway -f mesh.yaml -o json", text)
    assert json.loads(explained.stdout)["verdict"] == "no-listener"


@pytest.mark.parametrize(("service", "status"), [("web", 403), ("other", 0)])
def test_a_rollout_refuses_the_requests_to_its_service(meshd_without, service, status):
    text = WEB + resource("Rollout", "release", f"{{service: {service}}}")
    errors = errors_of(meshd_without("rollouts", "analyze mesh.yaml -o json", text))
    assert ("Rollout default/release", "IST0106") in errors
    words = "explain GET http://web:9080/ --mode inbound --labels app=web -f mesh.yaml -o json"
    assert json.loads(meshd_without("rollouts", words, text).stdout)["status"] == status

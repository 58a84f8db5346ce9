"""``meshd propose``: policies from records and access logs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshd.cli.propose import rollout
from meshd.errors import StartError
from meshd.protocol.messages.evaluation import TrafficResponse
from tests.support.builders.traffic import INBOUND, LOGGED_HOST, LOGGED_MESH, LOGGED_PAGE, OUTBOUND, TEXT_LINE
from tests.support.system.commands import invoke


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("mesh.yaml").write_text(LOGGED_MESH)
    delete = INBOUND | {"method": "DELETE", "downstream_remote_address": "10.9.9.9:1"}
    lines = [*map(json.dumps, (INBOUND, OUTBOUND, delete)), "a line of the proxy itself", TEXT_LINE]
    Path("access.log").write_text("\n".join(lines))


POLICY = f"""\
# Based on 2 calls since 2026-12-21 09:00 UTC.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {{name: reviews, namespace: shop}}
spec:
  selector: {{matchLabels: {{app: reviews}}}}
  rules:
  - from: [{{source: {{principals: [{LOGGED_PAGE}]}}}}]
    to: [{{operation: {{methods: [GET], paths: ["/reviews/{{*}}"]}}}}]
"""


def test_an_access_log_of_istio() -> None:
    found = invoke("propose", "policies", "-f", "mesh.yaml", "--from-log", "access.log")
    assert found.exit_code == 0
    assert found.stdout.startswith(POLICY)
    assert "name: allow-nothing" in found.stdout
    assert "1 call is left out: no pod in the files has the caller's address (10.9.9.9)" in found.stderr


def test_unused_lines_of_a_comparison() -> None:
    found = invoke("diff", "-f", "mesh.yaml", "--current", "mesh.yaml", "--traffic", "access.log", "-o", "json")
    notes = json.loads(found.stdout)["notes"]
    assert notes[1] == "1 line is left out: they are not entries of an access log; the first one is access.log:4"
    assert found.stderr.splitlines() == [f"meshd: {note}" for note in notes]
    assert len(notes) == 3


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("name", ["reviews.shop", "shop/reviews", LOGGED_HOST])
def test_one_service(name: str) -> None:
    assert invoke("propose", "policies", name, "-f", "mesh.yaml", "--from-log", "access.log").stdout == POLICY


def test_a_proposal_changes_nothing_for_its_calls() -> None:
    Path("policies.yaml").write_text(
        invoke("propose", "policies", "shop", "-f", "mesh.yaml", "--from-log", "access.log").stdout
    )
    found = invoke("diff", "-f", "policies.yaml", "--current", "mesh.yaml", "--traffic", "access.log")
    assert (found.exit_code, found.stdout.splitlines()[-1]) == (0, "Nothing changes for them.")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["none", "-f", "mesh.yaml", "--from-log", "access.log"], "there is no service and no namespace 'none'"),
        (["istio-system/x", "-f", "mesh.yaml", "--from-log", "access.log"], "there is no service"),
        (["-f", "mesh.yaml", "--from-log", "mesh.yaml"], "expected recorded calls, or an access log"),
        (["-f", "mesh.yaml", "--from-log", "none"], "cannot be read"),
    ],
)
def test_unusable_input(arguments: list[str], message: str) -> None:
    found = invoke("propose", "policies", *arguments)
    assert isinstance(found.exception, StartError)
    assert message in str(found.exception)


def test_missing_flags() -> None:
    assert "give the files with the services" in invoke("propose", "policies", "--from-log", "access.log").output
    assert "give recorded calls in a file or an access log" in invoke("propose", "policies", "-f", "mesh.yaml").output


@pytest.mark.parametrize("failing", [0, 3])
def test_the_status_of_policies_in_dry_run(monkeypatch: pytest.MonkeyPatch, failing: int) -> None:
    found = TrafficResponse("3 calls would be refused", '{"failing": 3}', failing)
    monkeypatch.setattr(rollout, "evaluate_dry_run", lambda control: found)
    shown = invoke("propose", "status")
    assert shown.exit_code == (3 if failing else 0)
    assert shown.stdout == "3 calls would be refused\nTo enforce the policies: meshd propose enforce\n"
    assert json.loads(invoke("propose", "status", "-o", "json").stdout) == {"failing": 3}

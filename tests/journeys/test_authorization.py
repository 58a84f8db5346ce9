"""Run every step of the pages on mutual TLS and authorization policies, and try the rules of their tables."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
import yaml

from meshd.testing import Mesh
from tests.support.builders.resources import app_policy
from tests.support.system.pages import after_playground, example, needs_curl, play, read_strictly, saved_files, steps

pytestmark = pytest.mark.slow

RECIPES = "security/authorization-recipes.md"


def policy(action: str, *rules: object) -> str:
    return app_policy("AuthorizationPolicy", "hello", f"action: {action}", f"rules: {json.dumps(rules)}")


@needs_curl
@pytest.mark.parametrize(
    ("page", "files"),
    [
        ("security/mutual-tls.md", ["mesh/strict.yaml"]),
        ("security/authorization.md", ["mesh/hello.yaml", "mesh/default.yaml", "mesh/dry-run.yaml"]),
        (RECIPES, ["mesh/hello.yaml", "mesh/hello.yaml"]),
    ],
)
def test_the_page_works(page: str, files: list[str], environ: dict[str, str], tmp_path: Path) -> None:
    # The exit code is 3, as the page says.
    text = read_strictly(page).replace("--from default/backup", "--from default/backup && exit 1 || test $? = 3")
    played = steps(after_playground(text), ("8081", "15006", "15101"))
    assert saved_files(played) == files
    play(played, environ, tmp_path)


@pytest.mark.parametrize(
    ("row", "action", "allowed", "denied"),
    [
        ("all services of some namespaces", "ALLOW", "backup GET /", None),
        ("only the gateway", "ALLOW", None, "client GET /"),
        ("one gRPC method", "ALLOW", "client POST /shop.Orders/GetOrder", "client POST /shop.Orders/Cancel"),
        ("every caller to read", "ALLOW", "backup GET /", "backup POST /"),
        ("one caller", "DENY", "client GET /", "backup GET /"),
        ("everything except GET for one caller", "DENY", "client POST /", "backup POST /"),
        ("everything except GET for a path", "DENY", "client GET /admin", "client POST /admin"),
        ("requests without a header", "DENY", "client GET / x-tenant", "client GET /"),
    ],
)
async def test_a_rule_of_a_table(mesh: Mesh, row: str, action: str, allowed: str | None, denied: str | None) -> None:
    (rule,) = re.findall(rf"^\| {row}.* \| `(.+)` \|$", read_strictly(RECIPES), re.MULTILINE)
    for name in ("hello", "client", "backup"):
        mesh.service(name)
    await mesh.apply(policy(action, yaml.safe_load(rule)))
    for request, status in ((allowed, 200), (denied, 403)):
        if request is not None:
            caller, method, path, *names = request.split()
            answer = await mesh.call(caller, f"{method} http://hello{path}", headers=dict.fromkeys(names, "1"))
            assert answer.status == status, request


async def test_the_dash_before_to_opens_the_path_for_everyone(mesh: Mesh) -> None:
    rules = yaml.safe_load(example("security/authorization.md", "\n- to:"))["rules"]
    for name in ("hello", "backup"):
        mesh.service(name)
    await mesh.apply(policy("ALLOW", *rules))
    assert (await mesh.call("backup", "GET http://hello/orders")).status == 200
    assert (await mesh.call("backup", "GET http://hello/")).status == 403

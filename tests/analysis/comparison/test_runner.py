"""``meshd analyze --against`` with real Git repositories."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from meshd.errors import StartError
from tests.support.builders.git import SHOP, commit, git, needs_git, needs_helm, needs_kubectl
from tests.support.builders.repositories import CHART, OVERLAYS, ROUTE, SERVICE, found, run_analyze, write
from tests.support.builders.resources import http_gateway, peer_authentication, resource
from tests.support.system.commands import invoke

pytestmark = [pytest.mark.slow, needs_git]

BROKEN = ["Error IST0101 mesh/route.yaml"]
WRONG_PORT = ROUTE.replace("{host: shop}", "{host: shop, port: {number: 81}}")


def new(root: Path, *flags: str) -> list[str]:
    return found(root, "--against", "HEAD", *flags)


def test_a_deleted_service_fails_only_the_comparison(tmp_path: Path) -> None:
    (commit(tmp_path, SHOP) / "mesh/service.yaml").unlink()
    code, output = run_analyze(tmp_path)
    assert (code, "1 reference could not be checked" in output, "--against REV" in output) == (0, True, True)
    code, output = run_analyze(tmp_path, "--against", "HEAD")
    assert code == 1
    assert "the service shop.default.svc.cluster.local existed in HEAD, but is missing now" in output
    assert "1 new error in" in output


@pytest.mark.parametrize("kind", ["Service", "Gateway"])
def test_a_committed_rename_fails(tmp_path: Path, kind: str) -> None:
    targets = {"Service": SERVICE, "Gateway": http_gateway("shop")}
    files = {**SHOP, "mesh/route.yaml": f"{ROUTE}  gateways: [shop]\n", "mesh/Gateway.yaml": targets["Gateway"]}
    name = "mesh/service.yaml" if kind == "Service" else "mesh/Gateway.yaml"
    commit(commit(tmp_path, files), {name: targets[kind].replace("name: shop", "name: shop-main")})
    assert [each for each in found(tmp_path, "--against", "HEAD~1") if "route" in each] == BROKEN


def test_the_suppression_that_the_message_names_is_the_remedy(tmp_path: Path) -> None:
    (commit(tmp_path, SHOP) / "mesh/service.yaml").unlink()
    [finding] = json.loads(run_analyze(tmp_path, "--against", "HEAD", "-o", "json")[1])
    annotation = finding["message"].partition("add the annotation ")[2]
    assert new(tmp_path, "-S", "IST0101=VirtualService default/shop") == []
    write(
        tmp_path, {"mesh/route.yaml": ROUTE.replace("{name: shop}", f"{{name: shop, annotations: {{{annotation}}}}}")}
    )
    assert new(tmp_path) == []


def test_new_findings_keep_their_level(tmp_path: Path) -> None:
    absent = ROUTE.replace("shop", "billing")
    write(commit(tmp_path, SHOP), {"mesh/b.yaml": absent, "mesh/c.yaml": resource("Sidecar", "c", "{egres: []}")})
    assert new(tmp_path) == ["Error IST0106 mesh/c.yaml", "Warning MD0083 mesh/c.yaml", "Info IST0101 mesh/b.yaml"]


def usage_error(*arguments: object) -> str:
    result = invoke("analyze", *arguments)
    if isinstance(result.exception, StartError):
        assert result.exception.exit_code == 2
        return str(result.exception)
    assert result.exit_code == 2
    return result.output


OLD_PROBLEMS = {
    "port": WRONG_PORT,
    "syntax": f"{ROUTE}  hosts: [\n",
    "repeated key": f"{ROUTE}  hosts: [shop]\n",
    "unknown field": ROUTE.replace("- route:", "- timout: 1s\n    route:"),
    "position in the message": peer_authentication("{}") + resource("PeerAuthentication", "second", "{}"),
    "defined twice": f"{ROUTE}---\n{ROUTE}",
}


@pytest.mark.parametrize("name", OLD_PROBLEMS)
def test_an_old_finding_stays_old_when_it_moves(tmp_path: Path, name: str) -> None:
    commit(tmp_path, {**SHOP, "mesh/route.yaml": OLD_PROBLEMS[name]})
    assert run_analyze(tmp_path, "--failure-threshold", "Warning")[0]
    (tmp_path / "mesh/route.yaml").unlink()
    write(tmp_path, {"other place/b.yml": f"# A comment.\n\n{OLD_PROBLEMS[name]}"})
    code, output = run_analyze(tmp_path, "--against", "HEAD", "--failure-threshold", "Info")
    assert (code, "Already in HEAD: " in output, "No new problems" in output) == (0, True, True)


def test_an_old_finding_stays_old_after_a_new_rule_but_hides_no_other(tmp_path: Path) -> None:
    commit(tmp_path, {**SHOP, "mesh/route.yaml": OLD_PROBLEMS["unknown field"]})
    rule = "  http:\n  - {match: [{uri: {exact: /a}}], redirect: {uri: /b}%s}\n"
    write(tmp_path, {"mesh/route.yaml": OLD_PROBLEMS["unknown field"].replace("  http:\n", rule % "")})
    assert new(tmp_path) == []
    write(tmp_path, {"mesh/route.yaml": OLD_PROBLEMS["unknown field"].replace("  http:\n", rule % ", retrys: {}")})
    assert new(tmp_path) == ["Error IST0106 mesh/route.yaml"]


def test_an_old_error_stays_old_if_its_message_lists_other_ports(tmp_path: Path) -> None:
    commit(tmp_path, {**SHOP, "mesh/route.yaml": WRONG_PORT})
    write(tmp_path, {"mesh/service.yaml": SERVICE.replace("80}", "80}, {name: http-metrics, port: 9090}")})
    assert new(tmp_path) == []


@pytest.mark.parametrize(("old", "text", "code"), [("ports:", "prots:", 1), ("80", "${PORT}", 4)])
def test_a_target_becomes_invalid_or_a_template(tmp_path: Path, old: str, text: str, code: int) -> None:
    write(commit(tmp_path, SHOP), {"mesh/service.yaml": SERVICE.replace(old, text)})
    assert run_analyze(tmp_path, "--against", "HEAD")[0] == code


def test_the_repository_stays_as_it_is(tmp_path: Path) -> None:
    def state() -> dict[Path, tuple[int, int]]:
        return {path: (path.stat().st_mtime_ns, path.stat().st_ctime_ns) for path in tmp_path.rglob("*")}

    write(commit(tmp_path, SHOP), {"mesh/service.yaml": SERVICE.replace("shop", "store"), "mesh/route.yaml": ROUTE})
    before = state()
    assert new(tmp_path) == BROKEN
    assert state() == before


@pytest.mark.parametrize(
    ("directory", "path"), [("repo/mesh", "."), ("repo/mesh", ".."), (".", "repo/mesh"), (".", "link")]
)
def test_any_working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, directory: str, path: str) -> None:
    (commit(tmp_path / "repo", SHOP) / "mesh/service.yaml").unlink()
    (tmp_path / "link").symlink_to("repo/mesh")
    monkeypatch.chdir(tmp_path / directory)
    # Git sets this for its hooks.
    monkeypatch.setenv("GIT_DIR", ".git")
    assert run_analyze(path, "--against", "HEAD")[0] == 1


def test_a_named_directory_that_has_moved(tmp_path: Path) -> None:
    commit(tmp_path, {**SHOP, "mesh/old.yaml": resource("Sidecar", "c", "{egres: []}")})
    git(tmp_path, "mv", "mesh", "config")
    assert new(tmp_path / "config") == []
    (tmp_path / "config/service.yaml").unlink()
    assert new(tmp_path / "config") == ["Error IST0101 route.yaml"]


@pytest.mark.parametrize("ignored", ["", "mesh\n"])
def test_everything_in_a_new_or_ignored_directory_is_new(tmp_path: Path, ignored: str) -> None:
    write(commit(tmp_path, {".gitignore": ignored}), {**SHOP, "mesh/route.yaml": WRONG_PORT})
    assert new(tmp_path / "mesh") == ["Error IST0101 route.yaml"]


def test_a_linked_worktree_and_export_ignore(tmp_path: Path) -> None:
    git(commit(tmp_path / "main", {**SHOP, ".gitattributes": "mesh export-ignore\n"}), "worktree", "add", "../other")
    (tmp_path / "other/mesh/service.yaml").unlink()
    assert new(tmp_path / "other") == BROKEN


def test_a_sparse_checkout_deletes_nothing(tmp_path: Path) -> None:
    commit(
        tmp_path, {"mesh/route.yaml": ROUTE, "services/service.yaml": SERVICE, "mesh/app.yaml": SHOP["mesh/app.yaml"]}
    )
    commit(tmp_path, {"services/service.yaml": f"{SERVICE}# A comment.\n"})
    git(tmp_path, "sparse-checkout", "set", "mesh")
    assert found(tmp_path, "--against", "HEAD~1") == []


@pytest.mark.parametrize("is_absolute", [False, True])
def test_a_link_leads_to_the_earlier_file(tmp_path: Path, *, is_absolute: bool) -> None:
    write(
        tmp_path, {"mesh/route.yaml": ROUTE, "shared/service.yaml": SERVICE, "shared/app.yaml": SHOP["mesh/app.yaml"]}
    )
    (tmp_path / "mesh/shared").symlink_to(tmp_path / "shared" if is_absolute else "../shared")
    (commit(tmp_path, {}) / "shared/service.yaml").unlink()
    assert new(tmp_path / "mesh") == ["Error IST0101 route.yaml"]


def test_a_submodule_has_its_earlier_commit(tmp_path: Path) -> None:
    services = commit(tmp_path / "services", {"service.yaml": SERVICE, "app.yaml": SHOP["mesh/app.yaml"]})
    root = commit(tmp_path / "repo", {"mesh/route.yaml": ROUTE})
    git(root, "submodule", "add", services, "services")
    assert new(commit(root, {})) == []
    commit(root / "services", {"service.yaml": SERVICE.replace("shop", "store")})
    assert new(root) == BROKEN


def test_the_mesh_config_of_the_earlier_revision(tmp_path: Path) -> None:
    policy = resource("AuthorizationPolicy", "a", "{action: CUSTOM, provider: {name: login}, rules: [{}]}")
    settings = "extensionProviders: [{name: login, envoyExtAuthzHttp: {service: a.test, port: 80}}]\n"
    write(commit(tmp_path, {**SHOP, "mesh/a.yaml": policy, "settings": settings}), {"settings": "{}"})
    assert new(tmp_path / "mesh", "--mesh-config", str(tmp_path / "settings")) == ["Error IST0101 a.yaml"]


def test_a_shallow_clone_gets_a_remedy_that_works(tmp_path: Path) -> None:
    commit(commit(tmp_path / "origin", SHOP), {"mesh/service.yaml": ""})
    git(tmp_path, "clone", "--depth=1", (tmp_path / "origin").as_uri(), "a clone")
    output = usage_error(tmp_path / "a clone", "--against", "HEAD~1")
    assert "shallow clone" in output
    # This is what `git merge-base` prints there.
    assert "shallow clone" in usage_error(tmp_path / "a clone", "--against=")
    subprocess.run(output.split("`")[1], shell=True, check=True, capture_output=True)
    assert found(tmp_path / "a clone", "--against", "HEAD~1") == BROKEN


@pytest.mark.parametrize(
    "revision", ["", "nothing", "--output=written", "-h", "HEAD:mesh", "^HEAD", "HEAD..HEAD", "1" * 40]
)
def test_a_revision_that_is_no_commit(tmp_path: Path, revision: str) -> None:
    assert f"has no commit {revision!r}" in usage_error(commit(tmp_path, SHOP), f"--against={revision}")
    assert sorted(os.listdir(tmp_path)) == [".git", "mesh"]  # noqa: PTH208


def test_input_without_a_history(tmp_path: Path) -> None:
    root, outside = commit(tmp_path / "repo", SHOP), write(tmp_path / "outside", SHOP)
    cases = {
        (outside,): "must be in a Git repository",
        (root, outside): "is not in the Git repository",
        (root, "-"): "standard input has no earlier revision",
        (): "needs PATH",
    }
    for paths, problem in cases.items():
        assert problem in usage_error(*paths, "--against", "HEAD")


@needs_kubectl
@pytest.mark.parametrize("flags", [(), ("--render",)])
def test_a_base_breaks_its_overlays(tmp_path: Path, flags: tuple[str, ...]) -> None:
    write(commit(tmp_path, OVERLAYS), {"base/service.yaml": SERVICE.replace("shop", "store")})
    unrendered = [f"Error IST0101 {tmp_path}/base/route.yaml", f"Warning MD0190 {tmp_path}/prod"]
    assert new(tmp_path / "prod", *flags) == ([f"Error IST0101 {tmp_path}/prod (rendered)"] if flags else unrendered)


@needs_kubectl
def test_a_kustomization_that_fails_only_now_is_an_error(tmp_path: Path) -> None:
    ingress = resource("Ingress", "a", "{defaultBackend: {service: {name: shop, port: {number: 80}}}}")
    files = {
        "a/kustomization.yaml": "resources: [a.yaml, b.yaml]\nnamespace: a",
        "a/a.yaml": ingress,
        "a/b.yaml": SERVICE,
    }
    write(commit(tmp_path, files), {"a/kustomization.yaml": "resources: [a.yaml, b.yaml, c.yaml]\nnamespace: a"})
    assert new(tmp_path, "--render") == ["Error MD0190 a"]
    assert new(commit(tmp_path, {}), "--render") == []


@needs_helm
def test_charts_get_their_earlier_values_and_ignored_dependencies(tmp_path: Path) -> None:
    dependency = {
        ".gitignore": "charts/\n",
        "chart/Chart.yaml": CHART["chart/Chart.yaml"] + "dependencies: [{name: inner, version: 1.0.0}]\n",
        "chart/charts/inner/Chart.yaml": "apiVersion: v2\nname: inner\nversion: 1.0.0\n",
    }
    write(commit(tmp_path, {**CHART, **dependency}), {"chart/values.yaml": "host: store\n"})
    assert new(tmp_path, "--render") == ["Error IST0101 chart/templates/route.yaml (rendered)"]


@pytest.mark.parametrize("member", ["service.yaml", "service"])
@pytest.mark.parametrize("flags", [(), pytest.param(("--render",), marks=needs_kubectl)])
def test_what_a_kustomization_no_longer_lists_is_gone(tmp_path: Path, member: str, flags: tuple[str, ...]) -> None:
    files = {"kustomization.yaml": f"resources: [route.yaml, {member}]\nnamespace: a", "route.yaml": ROUTE}
    if member == "service":
        files["service/kustomization.yaml"] = "resources: [service.yaml]"
    files["service/service.yaml" if member == "service" else member] = SERVICE
    write(commit(tmp_path, files), {"kustomization.yaml": "resources: [route.yaml]\nnamespace: a"})
    assert run_analyze(tmp_path, "--against", "HEAD", *flags)[0] == 1
    if member == "service":
        installer = resource("Kustomization", "a", "{path: ./service}", api="kustomize.toolkit.fluxcd.io/v1")
        code, _ = run_analyze(write(tmp_path, {"sync.yaml": installer}), "--against", "HEAD", *flags)
        assert code == (0 if flags else 4)


def test_a_change_in_a_chart_that_is_not_rendered_is_reported(tmp_path: Path) -> None:
    assert new(commit(tmp_path, CHART)) == []
    (tmp_path / "chart/templates/service.yaml").unlink()
    assert new(tmp_path) == ["Warning MD0190 chart"]


def test_an_unchanged_package_is_rendered_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = (
        write(tmp_path, {"bin/kustomize": f'#!/bin/sh\necho "${{2##*/}}" >> {tmp_path}/calls\n'}) / "bin/kustomize"
    )
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:{os.environ['PATH']}")
    root = write(commit(tmp_path / "repo", OVERLAYS), {"dev/patch.yaml": ROUTE})
    run_analyze(root, "--render", "--against", "HEAD")
    assert sorted((tmp_path / "calls").read_text().split()) == ["dev", "dev", "prod"]


def test_a_changed_patch_that_is_not_rendered_is_reported(tmp_path: Path) -> None:
    write(commit(tmp_path, OVERLAYS), {"dev/patch.yaml": ROUTE})
    assert new(tmp_path) == ["Warning MD0190 dev"]


@pytest.mark.parametrize(
    ("helm", "hint"),
    [("", "install helm"), ("missing in charts/ directory: a", "helm dependency build")],
)
def test_a_change_in_a_chart_that_cannot_be_rendered_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, helm: str, hint: str
) -> None:
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "git").symlink_to(str(shutil.which("git")))
    if helm:
        (write(programs, {"helm": f"#!/bin/sh\necho {helm} >&2\nexit 1\n"}) / "helm").chmod(0o755)
    root = commit(tmp_path / "repo", CHART)
    monkeypatch.setenv("PATH", str(programs))
    assert new(root, "--render") == []
    write(root, {"chart/values.yaml": "host: store\n"})
    assert new(root, "--render") == ["Warning MD0190 chart"]
    code, output = run_analyze(root, "--render", "--against", "HEAD")
    assert (code, hint in output) == (4, True)


def test_a_path_that_the_revision_does_not_have_is_named(tmp_path: Path) -> None:
    (commit(tmp_path, SHOP) / "mesh").rename(tmp_path / "config")
    assert f"HEAD has no {tmp_path}/config" in run_analyze(tmp_path / "config", "--against", "HEAD")[1]
    assert "HEAD has no" not in run_analyze(tmp_path, "--against", "HEAD")[1]

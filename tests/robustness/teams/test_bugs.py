"""One team's resource causes an unexpected exception in the control plane."""

import json

import pytest
import trio
import yaml

from meshd.config.compiler import snapshot
from meshd.config.compiler.policies import authz
from meshd.config.documents.source import read_entries, uncertain_files
from meshd.config.model import mesh as model
from meshd.config.validation import registry
from meshd.config.yaml import parser
from meshd.config.yaml.loader import Loader, ObjectLoader
from meshd.control.publisher import Publisher
from meshd.control.sources.files import ManualWatcher
from meshd.errors import BUG
from meshd.net.owners import Problems
from tests.robustness.failed_parts.mesh import open_failing_mesh
from tests.robustness.teams.team_b import DENY, TEAM_B, errors, statuses
from tests.support.builders.resources import ingress_policy, resource


def policy(path):
    return ingress_policy(
        "AuthorizationPolicy", "a", f"action: DENY, rules: [{{to: [{{operation: {{paths: [{path}]}}}}]}}]"
    )


def inject(monkeypatch, owner, name, is_hit):
    original = getattr(owner, name)

    def failing(*arguments, **keywords):
        if is_hit(*arguments):
            raise ZeroDivisionError("secret")
        return original(*arguments, **keywords)

    monkeypatch.setattr(owner, name, failing)
    # A simulated process would raise the bugs again at its end.
    monkeypatch.setattr(Problems, "add_bug", lambda *_: 1)


@pytest.fixture(params=[(Loader, "_resource"), (registry, "validate")], ids=["parse", "validate"])
def poison(request, monkeypatch):
    inject(monkeypatch, *request.param, lambda *arguments: "poison" in repr(arguments))


@pytest.mark.slow
async def test_the_last_valid_version_stays(tmp_path, autojump_clock, monkeypatch, poison, expected_bugs):
    monkeypatch.setattr("meshd.app.control.stores.make_watcher", lambda _paths: ManualWatcher())
    async with open_failing_mesh(tmp_path) as mesh:
        file = tmp_path / "store" / "mesh.yaml"
        file.parent.mkdir()
        file.write_text(TEAM_B + policy("/old"))
        control = await mesh.control("a", store=file.parent)
        _, edge = await mesh.sidecar("web"), await mesh.gateway("edge")
        file.write_text(TEAM_B + policy("/poison") + DENY)
        control.program.pipeline.refresh()
        await trio.sleep(10)
        assert await statuses(edge, "/", "/old", "/closed") == [200, 403, 403]
        assert f"/a: {BUG} (ZeroDivisionError)" in await errors(control)
        assert "secret" not in await errors(control)
        assert "/a): Traceback" in expected_bugs()


@pytest.mark.parametrize("loader", [Loader, ObjectLoader])
def test_a_new_policy_fails_closed(poison, loader):
    text = json.dumps(next(filter(None, yaml.safe_load_all(policy("/poison")))))
    (entry,) = read_entries(loader(on_bug=lambda *_: None), text, "a")
    (deny_all,) = read_entries(Loader(), ingress_policy("AuthorizationPolicy", "a", "action: DENY, rules: [{}]"), "a")
    assert (entry.document, entry.stand_in.resource) == (None, deny_all.document.resource)
    with pytest.raises(ZeroDivisionError):
        read_entries(loader(), text, "a")


def test_a_policy_is_not_dropped_if_its_substitute_fails_too(poison):
    text = resource("AuthorizationPolicy", "a", {"selector": {"matchLabels": {"app": "poison"}}})
    with pytest.raises(ZeroDivisionError):
        read_entries(Loader(on_bug=lambda *_: None), text, "a")


@pytest.mark.slow
async def test_a_failing_compilation_holds_back_only_its_proxy(tmp_path, autojump_clock, monkeypatch, expected_bugs):
    async with open_failing_mesh(tmp_path) as mesh:
        mesh.documents = TEAM_B
        control, _, edge = await mesh.control("a"), await mesh.sidecar("web"), await mesh.gateway("edge")
        with monkeypatch.context() as patch:
            inject(patch, snapshot, "_compile_sidecar", lambda _view: True)
            control.put(TEAM_B + DENY)
            await trio.sleep(10)
            assert await statuses(edge, "/", "/closed") == [200, 403]
            assert f"keep their previous configuration: {BUG}" in await errors(control)
            assert 1 <= expected_bugs().count("compilation for a proxy") <= 3
        await trio.sleep(6)
        assert await errors(control) == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    "place", [(model, "named_resource"), (authz, "compile_authorization")], ids=["model", "compiler"]
)
async def test_a_policy_that_causes_a_bug_fails_closed(tmp_path, autojump_clock, monkeypatch, expected_bugs, place):
    inject(monkeypatch, *place, lambda *arguments: "poison" in repr(arguments))
    allowing = ingress_policy("AuthorizationPolicy", "a", "rules: [{to: [{operation: {paths: [/a, /other]}}]}]")
    team_b = TEAM_B + ingress_policy("AuthorizationPolicy", "c", "rules: [{to: [{operation: {notPaths: [/a]}}]}]")
    async with open_failing_mesh(tmp_path) as mesh:
        mesh.documents = team_b + allowing
        control, _, edge = await mesh.control("a"), await mesh.sidecar("web"), await mesh.gateway("edge")
        control.put(team_b + allowing.replace("other", "poison") + DENY)
        for step in (trio.lowlevel.checkpoint, control.restart):
            await step()
            await trio.sleep(10)
            assert await statuses(edge, "/", "/a", "/closed") == [200, 403, 403]
            assert f"/a: {BUG} (ZeroDivisionError)" in await errors(control)
            waited = await control.components.api.operator_handlers.changes._wait(b"{}", None)
            assert [(part.resource[-2:], BUG in part.problem) for part in waited.rejected] == [("/a", True)]
        assert "/a): Traceback" in expected_bugs()
        control.put(team_b + allowing)
        await trio.sleep(10)
        assert (await statuses(edge, "/a"), await errors(control)) == ([200], "")


@pytest.mark.slow
async def test_a_rollout_waits_for_the_compilation_of_a_correction(
    tmp_path, autojump_clock, monkeypatch, expected_bugs
):
    run, seconds = Publisher.run, 0

    async def run_slowly(publisher, _work):
        async def work(function):
            # A thread holds the lock while it compiles.
            with publisher._compiler_lock:
                await trio.sleep(seconds)
            return function()

        await run(publisher, work)

    monkeypatch.setattr(Publisher, "run", run_slowly)
    async with open_failing_mesh(tmp_path) as mesh:
        mesh.documents = TEAM_B
        control, _ = await mesh.control("a"), await mesh.sidecar("web")
        rollout = control.components.api.operator_handlers.changes.rollout
        with monkeypatch.context() as patch:
            inject(patch, snapshot, "_compile_sidecar", lambda *_: True)
            control.put(TEAM_B + DENY)
            await trio.sleep(2)
            assert (await rollout.wait(1, ())).is_final
        seconds = 5
        control.put(TEAM_B)
        await trio.sleep(2)
        assert [each.status for each in (await rollout.wait(1, ())).waiting] == ["STALE"]
        assert (await rollout.wait(20, ())).done
        assert "compilation for a proxy" in expected_bugs()


@pytest.mark.slow
async def test_operators_leave_the_compilation_to_its_task(tmp_path, autojump_clock, monkeypatch):
    async with open_failing_mesh(tmp_path) as mesh:
        control, _ = await mesh.control("a"), await mesh.sidecar("web")
        api, publisher, tasks = control.components.api, control.components.publisher, []
        inject(monkeypatch, Publisher, "_compile_scope", lambda *_: tasks.append(trio.lowlevel.current_task()))
        for ask in (api.list_nodes, lambda: api.operator_handlers.changes.rollout.wait(5, ())):
            publisher.publish(publisher.mesh)
            await ask()
        assert tasks
        assert trio.lowlevel.current_task() not in tasks


@pytest.mark.parametrize("place", [(parser, "_read_document"), (Loader, "_load_object")], ids=["parser", "no name"])
def test_a_bug_in_the_parser_is_an_error_of_its_document(monkeypatch, place):
    inject(monkeypatch, *place, lambda *arguments: "poison" in repr(arguments))
    failed, other = read_entries(Loader(on_bug=lambda *_: None), f"a: poison\n---\n{DENY}", "a.yaml")
    assert other.document.name == "b"
    assert BUG in failed.findings[0].message
    assert uncertain_files([failed]) == ("a.yaml",)

"""A command keeps a copy of each file of the store that a user may have written."""

import json
from contextlib import closing

import attrs
import pytest

from meshd.control.sources.files import ManualWatcher
from meshd.control.store.replaced import HIDDEN_REPLACED_FILES
from meshd.protocol.messages.operator import ChangeRequest, ObjectName, RollbackRequest, SentText
from tests.support.builders.resources import resource
from tests.support.mesh.stepped_control import Control


def entry(name, host):
    return resource("ServiceEntry", name, f"{{hosts: [{host}.test]}}", namespace="shop")


APPLIED = "applied/shop/ServiceEntry-a.yaml"
OWN_TEXT = f"# an afternoon of work\n{entry('a', 'x')}"
APPLY = "apply", ChangeRequest((SentText("sent.yaml", entry("a", "y")),))
DELETE = "delete", ChangeRequest(objects=(ObjectName("ServiceEntry", "a", "shop"),))
ROLLBACK = "rollback", RollbackRequest()


@pytest.fixture
def control(tmp_path, monkeypatch):
    monkeypatch.setattr("meshd.app.control.stores.make_watcher", lambda _: ManualWatcher())
    monkeypatch.setattr("os.fsync", lambda _: None)
    (tmp_path / "store").mkdir()
    with closing(Control(tmp_path / "store", tmp_path / "state", is_virtual=True)) as control:
        control.call(control.start)
        yield control


def send(control, command):
    return control.call(control.send, *command)


def write(control, name, text):
    (control.settings.store / name).parent.mkdir(parents=True, exist_ok=True)
    (control.settings.store / name).write_text(text)
    control.call(control.api.changer.catch_up, 60)


def copies_of(control):
    return [file.read_text() for file in sorted((control.settings.state / HIDDEN_REPLACED_FILES).rglob("*.yaml"))]


@pytest.mark.parametrize(("name", "command"), [("mine.yaml", ROLLBACK), (APPLIED, APPLY), (APPLIED, DELETE)])
def test_a_file_by_hand_is_copied_and_named(control, name, command):
    write(control, name, OWN_TEXT)
    response = json.dumps(send(control, command))
    assert f"the previous content of {name} is in {control.settings.state / HIDDEN_REPLACED_FILES}/" in response
    assert copies_of(control) == [OWN_TEXT]
    assert "previous content" not in json.dumps(send(control, APPLY))


def test_a_comment_in_an_applied_file_is_copied(control):
    send(control, APPLY)
    commented = f"# why\n{(control.settings.store / APPLIED).read_text()}"
    write(control, APPLIED, commented)
    send(control, ("apply", ChangeRequest((SentText("other.yaml", entry("b", "y")),))))
    send(control, DELETE)
    assert copies_of(control) == [commented]


def test_applied_texts_and_dry_runs_need_no_copy(control):
    for command in (APPLY, DELETE, ROLLBACK, DELETE):
        assert send(control, command)
    write(control, "applied/default/WorkloadEntry-vm.yaml", resource("WorkloadEntry", "vm", "{address: 10.0.0.1}"))
    assert send(control, ROLLBACK)
    write(control, "mine.yaml", OWN_TEXT)
    assert send(control, ("rollback", attrs.evolve(ROLLBACK[1], dry_run=True)))
    assert copies_of(control) == []


def test_nothing_changes_without_a_copy(control):
    write(control, "mine.yaml", OWN_TEXT)
    (control.settings.state / HIDDEN_REPLACED_FILES).touch()
    assert send(control, ROLLBACK) is None
    assert (control.settings.store / "mine.yaml").read_text() == OWN_TEXT

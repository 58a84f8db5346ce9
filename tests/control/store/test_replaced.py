"""A command keeps a copy of each file of the store that a user may have written."""

import json

import attrs
import pytest

from meshd.control.store.replaced import HIDDEN_REPLACED_FILES
from meshd.protocol.messages.operator import ChangeRequest, ObjectName, RollbackRequest, SentText
from tests.control.store.test_model import Store, text_of
from tests.support.builders.resources import resource

APPLIED = "applied/shop/ServiceEntry-a.yaml"
OWN_TEXT = f"# an afternoon of work\n{text_of({'a': 'x'})}"
APPLY = "apply", ChangeRequest((SentText("sent.yaml", text_of({"a": "y"})),))
DELETE = "delete", ChangeRequest(objects=(ObjectName("ServiceEntry", "a", "shop"),))
ROLLBACK = "rollback", RollbackRequest()


@pytest.fixture
def store():
    store = Store()
    try:
        store.start()
        yield store
    finally:
        store.teardown()


def send(store, command):
    return store.control.call(store.control.send, *command)


def write(store, name, text):
    (store.store / name).parent.mkdir(parents=True, exist_ok=True)
    (store.store / name).write_text(text)
    store.read()


def copies_of(store):
    return [file.read_text() for file in sorted((store.state / HIDDEN_REPLACED_FILES).rglob("*.yaml"))]


@pytest.mark.parametrize(("name", "command"), [("mine.yaml", ROLLBACK), (APPLIED, APPLY), (APPLIED, DELETE)])
def test_a_file_by_hand_is_copied_and_named(store, name, command):
    write(store, name, OWN_TEXT)
    response = json.dumps(send(store, command))
    assert f"the previous content of {name} is in {store.state / HIDDEN_REPLACED_FILES}/" in response
    assert copies_of(store) == [OWN_TEXT]
    assert "previous content" not in json.dumps(send(store, APPLY))


def test_a_comment_in_an_applied_file_is_copied(store):
    send(store, APPLY)
    commented = f"# why\n{(store.store / APPLIED).read_text()}"
    write(store, APPLIED, commented)
    send(store, ("apply", ChangeRequest((SentText("other.yaml", text_of({"b": "y"})),))))
    send(store, DELETE)
    assert copies_of(store) == [commented]


def test_applied_texts_and_dry_runs_need_no_copy(store):
    for command in (APPLY, DELETE, ROLLBACK, ROLLBACK):
        assert send(store, command)
    write(store, "applied/default/WorkloadEntry-vm.yaml", resource("WorkloadEntry", "vm", "{address: 10.0.0.1}"))
    assert send(store, ROLLBACK)
    write(store, "mine.yaml", OWN_TEXT)
    assert send(store, ("rollback", attrs.evolve(ROLLBACK[1], dry_run=True)))
    assert copies_of(store) == []


def test_nothing_changes_without_a_copy(store):
    write(store, "mine.yaml", OWN_TEXT)
    (store.state / HIDDEN_REPLACED_FILES).touch()
    assert send(store, ROLLBACK) is None
    assert (store.store / "mine.yaml").read_text() == OWN_TEXT

"""What is written for a wish, and what is refused."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.documents.source import SourceSet, read_entries
from meshd.config.documents.text import WrittenResource, read_written
from meshd.config.documents.version import object_digests, version_of
from meshd.config.kinds.registry import NETWORKING
from meshd.config.yaml.document import Key, Origin
from meshd.config.yaml.loader import Loader
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.store.outcome import deviations, outcome_of, version_after
from meshd.control.store.plan import (
    ABSENT_DIGEST,
    Action,
    ChangeNotPossible,
    Plan,
    RecordingMemory,
    Step,
    StoreContent,
    StoreView,
    digest_of,
    plan_apply,
    plan_delete,
    plan_texts,
)

ROUTE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}  # why
spec: {hosts: [reviews]}
"""
OTHER = ROUTE.replace("hosts: [reviews]", "hosts: [reviews, ratings]")
OWN = "applied/VirtualService-reviews.yaml"
KEY = Key(NETWORKING, "VirtualService", "default", "reviews")


def store(**files: str) -> StoreView:
    """A store with these files; "own" is that of the applied route."""
    texts = {OWN if name == "own" else f"{name}.yaml": text for name, text in files.items()}
    entries = tuple(each for name, text in texts.items() for each in read_entries(Loader(), text, name))

    def read(name: str) -> bytes | None:
        return texts[name].encode() if name in texts else None

    return StoreView(StoreContent(entries), lambda key: f"applied/{key.kind}-{key.name}.yaml", str, read)


def wanted(text: str, namespace: str = "default") -> tuple[WrittenResource, ...]:
    return read_written(Loader(namespace=namespace), text, "sent.yaml")[0]


def test_a_new_object_is_written_as_it_came() -> None:
    plan = plan_apply(wanted(ROUTE), store())
    assert [step.action for step in plan.steps] == [Action.CREATED]
    assert plan.texts == {OWN: ROUTE.encode()}
    assert plan.expected == {OWN: ABSENT_DIGEST}


def test_one_that_was_applied_is_replaced_and_one_that_is_the_same_stays() -> None:
    plan = plan_apply(wanted(OTHER), store(own=ROUTE))
    assert [step.action for step in plan.steps] == [Action.CONFIGURED]
    assert (plan.texts, plan.expected) == ({OWN: OTHER.encode()}, {OWN: digest_of(ROUTE.encode())})
    plan = plan_apply(wanted(f"# another comment\n{ROUTE}"), store(own=ROUTE))
    assert ([step.action for step in plan.steps], plan.texts) == ([Action.UNCHANGED], {})


def test_a_text_that_is_there_to_the_letter_is_not_read_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """A pipeline applies a whole mesh for each change of a line."""
    there, same = store(own=ROUTE), wanted(ROUTE)
    with pytest.raises(ChangeNotPossible, match="occurs twice"):
        plan_apply((*same, *same), there)
    there = store(own=ROUTE)
    monkeypatch.setattr(StoreView, "objects", None)
    plan = plan_apply(same, there)
    assert ([step.action for step in plan.steps], plan.texts) == ([Action.UNCHANGED], {})
    assert plan.expected == {OWN: digest_of(ROUTE.encode())}


def test_what_stands_in_a_file_by_hand_is_not_touched() -> None:
    with pytest.raises(
        ChangeNotPossible, match=r"reviews is written by hand at mine\.yaml:1:1: change it there"
    ) as raised:
        plan_apply(wanted(OTHER), store(mine=ROUTE))
    assert raised.value.code == "by_hand"
    # What says the same is no quarrel.
    assert plan_apply(wanted(ROUTE), store(mine=ROUTE)).texts == {}
    # Who only looks sees the difference, and that it would be refused.
    (step,) = plan_apply(wanted(OTHER), store(mine=ROUTE), dry_run=True).steps
    assert (step.action, step.problem[:6]) == (Action.CONFIGURED, "Virtua")


def test_an_applied_file_to_which_somebody_has_added_is_his() -> None:
    with pytest.raises(ChangeNotPossible, match="by hand"):
        plan_apply(wanted(OTHER), store(own=f"{ROUTE}---\n{ROUTE.replace('name: reviews', 'name: more')}"))


def test_an_object_with_a_mistake_is_there_all_the_same() -> None:
    with pytest.raises(ChangeNotPossible, match=r"by hand at mine\.yaml:1:1"):
        plan_apply(wanted(ROUTE), store(mine=ROUTE.replace("hosts", "hsots")))


def test_what_was_changed_since_it_was_read_is_not_overwritten() -> None:
    (before,) = wanted(ROUTE)
    edited = before.with_metadata("resourceVersion", before.stamp).replace("[reviews]", "[reviews, details]")
    plan = plan_apply(wanted(edited), store(own=ROUTE))
    assert plan.texts == {OWN: ROUTE.replace("[reviews]", "[reviews, details]").encode()}
    for present, why in (
        (store(own=OTHER), "has changed since you read it"),
        (store(), "has been deleted in the meantime"),
    ):
        with pytest.raises(ChangeNotPossible, match=why) as raised:
            plan_apply(wanted(edited), present)
        assert raised.value.code == "conflict"
        assert why in plan_apply(wanted(edited), present, dry_run=True).steps[0].problem


def test_output_that_nobody_has_changed_has_no_effect() -> None:
    """``meshd get -o yaml`` prints everything, and all of it can be applied again."""
    (before,) = wanted(ROUTE)
    shown = before.with_metadata("resourceVersion", before.stamp)
    edited = shown.replace("[reviews]", "[reviews, details]")
    # The same change a second time, although its stamp is older.
    again = plan_apply(wanted(edited), store(own=ROUTE.replace("[reviews]", "[reviews, details]")))
    assert ([step.action for step in again.steps], again.texts) == ([Action.UNCHANGED], {})
    # From another mesh: nobody has deleted it here.
    new = plan_apply(wanted(edited), attrs.evolve(store(), was_deleted=lambda _key: False))
    assert [step.action for step in new.steps] == [Action.CREATED]


def test_a_registered_resource_is_not_written_down() -> None:
    (registered,) = wanted(ROUTE)
    there = attrs.evolve(store(), registered=lambda _key: registered.stamp)
    assert plan_apply(wanted(ROUTE), there).texts == {}
    assert list(plan_apply(wanted(OTHER), there).texts) == [OWN]
    assert list(plan_apply(wanted(f"{ROUTE}---\n{RATINGS}"), there).texts.values()) == [RATINGS.encode()]
    with pytest.raises(ChangeNotPossible, match="occurs twice"):
        plan_apply(wanted(f"{OTHER}---\n{ROUTE}"), there, dry_run=True)


def test_a_secret_with_hidden_values_is_unchanged() -> None:
    secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: web}\nstringData: {a: %s}\n"
    there = store(mine=secret % "b")
    plan = plan_apply(wanted(secret % "(hidden)"), there)
    assert ([step.action for step in plan.steps], plan.texts) == ([Action.UNCHANGED], {})
    with pytest.raises(ChangeNotPossible, match="has hidden values"):
        plan_apply(wanted((secret % "(hidden)").replace("name: web", "name: web, labels: {x: y}")), there)


def test_a_namespace_that_was_given_is_written_down() -> None:
    (text,) = plan_apply(wanted(ROUTE, "shop"), store()).texts.values()
    assert text is not None
    (again,) = wanted(text.decode())
    assert (str(again.key), b"# why" in text) == ("VirtualService shop/reviews", True)


def test_an_object_is_given_once_and_whole() -> None:
    with pytest.raises(ChangeNotPossible, match=r"occurs twice: at sent\.yaml:1:1 and at sent\.yaml:6:1"):
        plan_apply(wanted(f"{ROUTE}---\n{OTHER}"), store())
    hidden = "apiVersion: v1\nkind: Secret\nmetadata: {name: web}\ndata: {a: (hidden)}\n"
    with pytest.raises(ChangeNotPossible, match="has hidden values"):
        plan_apply(wanted(hidden), store())
    # Who compares all that there is with what `meshd get` has shown is told that this could not be.
    (step,) = plan_apply(wanted(hidden), store(), dry_run=True).steps
    assert (step.action, "has hidden values" in step.problem) == (Action.UNCHANGED, True)
    assert step.after is not None
    assert step.after.entry.findings == ()


def test_what_was_applied_can_be_taken_away() -> None:
    plan = plan_delete([KEY], store(own=ROUTE))
    assert (plan.texts, [step.action for step in plan.steps]) == ({OWN: None}, [Action.DELETED])
    with pytest.raises(ChangeNotPossible, match="by hand"):
        plan_delete([KEY], store(mine=ROUTE))
    with pytest.raises(ChangeNotPossible, match="there is no VirtualService default/reviews in the store"):
        plan_delete([KEY], store())
    with pytest.raises(ChangeNotPossible, match="in the store: it comes from registration, so remove it there"):
        plan_delete([KEY], store(), others={KEY: Origin("registration")})
    assert plan_delete([KEY], store(), missing=True).steps == ()
    # Of two forms the applied one is meant.
    assert plan_delete([KEY], store(mine=ROUTE, own=ROUTE)).texts == {OWN: None}


def test_files_become_what_they_were_unless_they_say_the_same() -> None:
    present = store(mine=f"# newer\n{ROUTE}", yours=ROUTE.replace("reviews", "ratings"))
    then = {"mine.yaml": ROUTE.encode(), "yours.yaml": None, "gone.yaml": ROUTE.replace("reviews", "x").encode()}
    plan = plan_texts(then, present)
    assert plan.texts == {"yours.yaml": None, "gone.yaml": then["gone.yaml"]}
    assert {(step.key.name, step.action) for step in plan.steps} == {
        ("reviews", Action.UNCHANGED),
        ("ratings", Action.DELETED),
        ("x", Action.CREATED),
    }


RATINGS = ROUTE.replace("reviews", "ratings")


def test_another_resource_in_the_file_of_a_new_one_is_not_overwritten() -> None:
    with pytest.raises(ChangeNotPossible, match=r"contains VirtualService default/ratings: rename the file"):
        plan_apply(wanted(ROUTE), store(own=RATINGS))


def test_a_file_with_several_resources() -> None:
    present = store(mine=f"{RATINGS}---\n{ROUTE}")
    assert plan_apply(wanted(ROUTE), present).texts == {}
    restored = {"mine.yaml": f"{RATINGS}---\n{OTHER}".encode()}
    assert plan_texts(restored, present).texts == restored


def test_an_equal_copy_does_not_hide_a_difference() -> None:
    with pytest.raises(ChangeNotPossible, match="by hand"):
        plan_apply(wanted(ROUTE), store(own=ROUTE, mine=OTHER))
    registered = attrs.evolve(store(own=OTHER), registered=lambda _key: wanted(ROUTE)[0].stamp)
    assert plan_apply(wanted(ROUTE), registered).texts == {OWN: ROUTE.encode()}


@pytest.mark.parametrize(
    ("changes", "reason"),
    [({"read": lambda _: RATINGS.encode()}, "being changed"), ({"read_only_reason": lambda _: "is remote"}, "is remote")],
)  # fmt: skip
def test_a_changed_or_read_only_resource_is_neither_replaced_nor_deleted(changes, reason) -> None:
    for plan, resources in ((plan_apply, wanted(OTHER)), (plan_delete, [KEY])):
        with pytest.raises(ChangeNotPossible, match=reason):
            plan(resources, attrs.evolve(store(own=ROUTE), **changes))


def test_the_history_gets_each_new_text_and_each_removal(tmp_path) -> None:
    kept = []
    memory = RecordingMemory(LastValidResourceStore(tmp_path), str, lambda _, texts: kept.append(texts))
    for name in "ab":
        memory.keep(SourceSet("files", ()), {f"{name}.yaml": (name, b"#")}, Loader())
        assert (dict(memory.content.digests), kept.pop()) == ({f"{name}.yaml": name}, {name: b"#"})


def test_an_object_of_the_whole_cluster_gets_no_namespace() -> None:
    text = '{"apiVersion": "v1",   "kind": "Namespace", "metadata": {"name": "shop", "namespace": ""}}  # As written.\n'
    assert list(plan_apply(wanted(text), store()).texts.values()) == [text.encode()]


VALID = ROUTE.replace("[reviews]}", "[reviews], http: [{directResponse: {status: 200}}]}")


def with_last_valid(**files: str) -> StoreView:
    """The route of a.yaml is in force, whatever that file has now."""
    present = store(**files)
    present.in_force = present.last_valid = {"a.yaml": [each.document for each in store(a=VALID).content.entries]}
    return present


@pytest.mark.parametrize(
    ("files", "text", "written", "action"),
    [
        ({"a": "a: ["}, b"", b"\n", Action.DELETED),
        ({}, None, None, Action.DELETED),
        ({"a": "a: ["}, VALID.encode(), VALID.encode(), Action.CONFIGURED),
        ({"a": "a: [", "b": VALID}, None, None, Action.CONFIGURED),
        ({"a": VALID, "z": ROUTE}, None, None, Action.DELETED),
    ],
)
def test_a_rollback_replaces_a_last_valid_version(files, text, written, action) -> None:
    plan = plan_texts({"a.yaml": text}, with_last_valid(**files))
    assert (plan.texts, [each.action for each in plan.steps]) == ({"a.yaml": written}, [action])


def test_a_rollback_leaves_what_is_the_same() -> None:
    assert plan_texts({"a.yaml": b"a: ["}, with_last_valid(a="a: [")).texts == {}
    more = f"{VALID}---\n{VALID.replace('reviews', 'x')}".encode()
    assert plan_texts({"a.yaml": more}, with_last_valid(a=VALID)).steps[0].action is Action.UNCHANGED


def test_a_valid_definition_counts_before_an_invalid_one() -> None:
    (step,) = plan_texts({"z.yaml": None}, store(a=VALID, z=ROUTE)).steps
    assert step.action is Action.UNCHANGED


def test_the_version_after_a_deletion_has_the_other_resources() -> None:
    present = store(a=VALID, b=VALID.replace("reviews", "x"))
    deleted, other = (each.document for each in present.content.entries)
    present.in_force = {"a.yaml": [deleted], "b.yaml": [other]}
    assert version_after(object_digests([deleted, other]), present, {deleted.key: None}) == version_of(
        object_digests([other])
    )


@pytest.mark.parametrize("is_invalid", [False, True])
def test_another_definition_that_stays_in_force_is_a_deviation(is_invalid) -> None:
    present = with_last_valid(a="a: [", own=VALID) if is_invalid else store(a=VALID, own=VALID)
    (changed,) = wanted(VALID.replace("200", "201"))
    key = changed.key
    ignored = Step(key, Action.UNCHANGED, "other"), Step(key, Action.DELETED, OWN, problem="by hand")
    for step in (Step(key, Action.DELETED, OWN), Step(key, Action.UNCHANGED, "other", after=changed)):
        plan = Plan((*ignored, step), {OWN: None})
        assert [each.origin.file for each in deviations(plan, outcome_of(plan, present))] == ["a.yaml"]


def test_a_file_with_an_unreadable_part_is_not_overwritten() -> None:
    with pytest.raises(ChangeNotPossible, match="would be lost"):
        plan_apply(wanted(VALID), store(own="a: ["))
    (step,) = plan_apply(
        wanted(VALID.replace("200", "201")), store(a=f"{VALID}---\nkind: 1\napiVersion: v1\n"), dry_run=True
    ).steps
    assert step.problem


@pytest.mark.parametrize("end", ["", "\n", "\n\n\n"])
def test_the_line_ends_of_a_final_block_scalar_are_stored(end) -> None:
    (sent,) = wanted(f"apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: a}}\ndata:\n  a: |+\n    text{end}")
    (text,) = plan_apply([sent], store()).texts.values()
    assert wanted(text.decode())[0].stamp == sent.stamp


def test_a_change_depends_on_each_file_that_may_be_a_link_to_its_own() -> None:
    present = store(a=VALID, link=VALID)
    present.content = attrs.evolve(present.content, digests={"link.yaml": digest_of(VALID.encode())})
    assert "link.yaml" in present.expected_for(["a.yaml", "new.yaml"])


DROP = Plan((Step(KEY, Action.DELETED, "a.yaml"),), dropped=frozenset({KEY}))


@pytest.mark.parametrize(
    ("text", "stays"), [("a: [", False), (VALID.replace("200", "1"), True)], ids=["gone", "invalid"]
)
def test_a_dropped_resource_stays_while_its_file_has_an_invalid_version(text, stays) -> None:
    present = with_last_valid(a=text)
    assert list(deviations(DROP, outcome_of(DROP, present))) == (present.last_valid["a.yaml"] if stays else [])


def test_a_substitute_for_a_dropped_resource_is_no_deviation() -> None:
    (route,) = wanted(VALID)
    assert not list(deviations(DROP, {KEY: attrs.evolve(route.entry.document, stands_in=True)}))


def test_a_kept_resource_is_dropped_without_a_change_of_its_handwritten_copy() -> None:
    plan = plan_delete([KEY], store(b=VALID), kept={KEY: "a.yaml"})
    assert (plan.steps, plan.dropped, plan.texts) == (DROP.steps, DROP.dropped, {})

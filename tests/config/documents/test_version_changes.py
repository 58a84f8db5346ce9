"""How much of a set of documents is new."""

from __future__ import annotations

import attrs

from meshd.config.documents.version import Change, compare
from meshd.config.yaml.loader import Loader

TEXT = """\
apiVersion: v1
kind: Service
metadata: {name: a}
spec: {ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: b}
spec:
  ports: [{port: 80}]
"""


def load(text: str = TEXT, file: str = "a.yaml"):  # type: ignore[no-untyped-def]
    found = [each.document for each in Loader().load(text, file)]
    assert None not in found
    return tuple(found)


def test_the_same_read_again_is_nothing_and_the_old_objects_stay() -> None:
    before = load()
    for after in (before, load(), load()[::-1], load(TEXT.replace("spec:\n", "spec: # why\n"))):
        documents, change = compare(before, after)
        assert change is Change.NOTHING
        assert documents is before


def test_other_lines_and_other_files_are_places() -> None:
    before = load()
    for after in (load("\n" + TEXT), load(file="b.yaml"), load(TEXT.replace("spec:\n", "spec:\n  # why\n"))):
        documents, change = compare(before, after)
        assert change is Change.PLACES
        assert all(new is wanted for new, wanted in zip(documents, after, strict=True) if new not in before)


def test_only_what_moved_is_a_new_object() -> None:
    before = load()
    after = load(TEXT.replace("spec:\n", "spec:\n  # why\n"))
    documents, _ = compare(before, after)
    assert documents[0] is before[0]
    assert documents[1] is after[1]


def test_content() -> None:
    before = load()
    a, b = load()
    for after in (
        (a,),
        (a, attrs.evolve(b, name="c")),
        (a, b, attrs.evolve(b, name="c")),
        load(TEXT.replace("80", "81")),
        (),
    ):
        documents, change = compare(before, after)
        assert change is Change.CONTENT
        assert documents == after
    assert compare((), before) == (before, Change.CONTENT)
    assert compare((), ()) == ((), Change.NOTHING)
    assert compare(before, (*before, attrs.evolve(b, name="c")))[0][0] is before[0]
    assert compare(before, before[:1])[1] is Change.CONTENT


def test_the_status_of_a_gateway_has_an_effect_only_if_it_gets_its_own_proxies() -> None:
    text = """\
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec: {gatewayClassName: meshd, listeners: [{name: http, port: 80, protocol: HTTP}]}
"""
    served = text + 'status: {conditions: [{type: Programmed, status: "True"}]}\n'
    assert compare(load(text), load(served))[1] is Change.PLACES
    assert compare(load(text), load(served.replace("Programmed", "meshd.dev/OwnProxies")))[1] is Change.CONTENT

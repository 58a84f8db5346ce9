"""The version of a configuration, and the difference between two sets of documents."""

from __future__ import annotations

import hashlib

import attrs

from meshd.config.documents.version import Change, VersionHasher, compare_documents, object_digests, version_of
from meshd.config.yaml.loader import Loader
from meshd.incremental.persistent import SortedMap
from tests.support.builders.resources import kubernetes_gateway

ROUTE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews, labels: {a: x, b: w}}
spec:
  hosts: [reviews]
  http: [{timeout: 5s, route: [{destination: {host: reviews}}]}]
"""
SERVICE = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {ports: [{port: 80}]}\n"


def version(*texts: str, file: str = "x.yaml") -> str:
    documents = [each.document for text in texts for each in Loader().load(text, file) if each.document]
    assert len(documents) == len(texts)
    return version_of(object_digests(documents))


def test_how_and_where_it_is_written_does_not_matter() -> None:
    usual = version(ROUTE, SERVICE)
    assert len(usual) == 12
    assert version(SERVICE, f"# why\n{ROUTE}", file="y.yaml") == usual
    assert version(ROUTE.replace("a: x, b: w", "b: w, a: x"), SERVICE) == usual
    assert version(ROUTE.replace("timeout: 5s", "timeout: 5000ms"), SERVICE) == usual
    assert version(ROUTE.replace("v1\n", "v1beta1\n"), SERVICE) == usual


def test_every_meaning_has_its_own() -> None:
    versions = {
        version(ROUTE, SERVICE),
        version(ROUTE),
        version(ROUTE.replace("5s", "6s")),
        version(ROUTE.replace("a: x", "a: z")),
        version(ROUTE.replace("name: reviews", "name: other")),
    }
    assert len(versions) == 5


def test_what_a_clusters_controllers_write_makes_none() -> None:
    endpoints = "apiVersion: v1\nkind: Endpoints\nmetadata: {name: web}\nsubsets: []\n"
    of_cluster = "kubernetes://default/Endpoints/web"
    documents = [each.document for each in Loader().load(endpoints, of_cluster) if each.document]
    assert len(documents) == 1
    assert object_digests(documents) == {}
    assert version(SERVICE, endpoints) != version(SERVICE)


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
        documents, change = compare_documents(before, after)
        assert change is Change.NOTHING
        assert documents is before


def test_other_lines_and_other_files_are_places() -> None:
    before = load()
    for after in (load("\n" + TEXT), load(file="b.yaml"), load(TEXT.replace("spec:\n", "spec:\n  # why\n"))):
        documents, change = compare_documents(before, after)
        assert change is Change.PLACES
        assert all(new is wanted for new, wanted in zip(documents, after, strict=True) if new not in before)


def test_only_what_moved_is_a_new_object() -> None:
    before = load()
    after = load(TEXT.replace("spec:\n", "spec:\n  # why\n"))
    documents, _ = compare_documents(before, after)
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
        documents, change = compare_documents(before, after)
        assert change is Change.CONTENT
        assert documents == after
    assert compare_documents((), before) == (before, Change.CONTENT)
    assert compare_documents((), ()) == ((), Change.NOTHING)
    assert compare_documents(before, (*before, attrs.evolve(b, name="c")))[0][0] is before[0]
    assert compare_documents(before, before[:1])[1] is Change.CONTENT


def test_the_status_of_a_gateway_has_an_effect_only_if_it_gets_its_own_proxies() -> None:
    text = kubernetes_gateway("web", class_name="meshd")
    served = kubernetes_gateway("web", class_name="meshd", status='{conditions: [{type: Programmed, status: "True"}]}')
    assert compare_documents(load(text), load(served))[1] is Change.PLACES
    assert (
        compare_documents(load(text), load(served.replace("Programmed", "meshd.dev/OwnProxies")))[1] is Change.CONTENT
    )


def test_the_version_after_a_change_is_the_hash_of_all_lines():
    hasher, digests = VersionHasher(), SortedMap({str(number): "a" for number in range(600)})
    for changes in ({}, {"1": "b"}, {"50": None, "50x": "a"}, dict.fromkeys(digests)):
        digests = digests.updated(changes)
        lines = "\n".join(f"{name} {digest}" for name, digest in digests.items())
        assert hasher.version_of(digests) == hashlib.sha256(lines.encode()).hexdigest()[:12]

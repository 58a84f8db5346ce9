"""The version of a configuration says what it means, and nothing else."""

from __future__ import annotations

from meshd.config.documents.version import marks_of, version_of
from meshd.config.model.cache import IncrementalCache
from meshd.config.yaml.loader import Loader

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
    return version_of(marks_of(documents, IncrementalCache()))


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
    assert marks_of(documents, IncrementalCache()) == {}
    assert version(SERVICE, endpoints) != version(SERVICE)


def test_only_what_is_new_is_looked_at_again() -> None:
    documents = [each.document for each in Loader().load(ROUTE, "x") if each.document]
    kept = IncrementalCache()
    assert marks_of(documents, kept) == marks_of(documents, kept)

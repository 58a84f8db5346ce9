"""Which store a state directory had before, and which proxies run its policies."""

from __future__ import annotations

import pytest

from meshd.config.documents.source import SourceSet, read_entries
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Key
from meshd.config.yaml.loader import Loader
from meshd.control.sources.last_valid import ReaderRecord
from meshd.control.sources.previous_store import UNNAMED_ETCD, PreviousStore, previous_roots
from tests.support.builders.resources import resource

DIRECTORY, CLUSTER, ETCD = ("/a",), ("kubernetes://",), ("etcd://one:1/meshd", "etcd://two:1/meshd")
OBJECT = "kubernetes://default/AuthorizationPolicy/p"


@pytest.mark.parametrize(
    ("roots", "file", "mark", "own", "previous"),
    [
        (DIRECTORY, "p.yaml", None, DIRECTORY, ()),
        (DIRECTORY, "p.yaml", None, ("/b",), DIRECTORY),
        (DIRECTORY, "", None, ("/b",), ()),
        (ETCD, "p.yaml", "meshd/", ("etcd://two:1/meshd", "etcd://three:1/meshd"), ()),
        (ETCD, "p.yaml", "meshd/", ("etcd://three:1/meshd",), ETCD),
        (ETCD, "", "meshd/", DIRECTORY, ETCD),
        (CLUSTER, OBJECT, "meshd/", DIRECTORY, CLUSTER),
        # The records of earlier releases. An upgrade alone is no change of the store.
        ((), "p.yaml", None, DIRECTORY, ()),
        ((), OBJECT, None, CLUSTER, ()),
        ((), OBJECT, "meshd/", CLUSTER, ()),
        ((), OBJECT, None, DIRECTORY, CLUSTER),
        ((), "", "meshd/", ETCD, ()),
        (DIRECTORY, "p.yaml", "meshd/", ETCD, ()),
        (DIRECTORY, "p.yaml", "shop/", ETCD, UNNAMED_ETCD),
        (DIRECTORY, "p.yaml", "meshd/", DIRECTORY, UNNAMED_ETCD),
    ],
)
def test_the_previous_store(roots, file, mark, own, previous):
    versions = {(Key("", "AuthorizationPolicy", "default", "p"), file): ""} if file else {}
    assert previous_roots(ReaderRecord(roots), versions, own, etcd_prefix=mark) == previous


def policy(namespace, app=""):
    selector = {"selector": {"matchLabels": {"app": app}}} if app else {}
    return resource("AuthorizationPolicy", "p", selector, namespace=namespace)


SETTINGS = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, data: {mesh: 'rootNamespace: top'}}\n---\n"


@pytest.mark.parametrize(
    ("text", "is_run"),
    [
        (policy("default"), True),
        (policy("default", "web"), True),
        (policy("default", "db"), False),
        (policy("team"), False),
        (policy("istio-system", "web"), True),
        (SETTINGS + policy("top"), True),
        (
            resource("Sidecar", "s", {"workloadSelector": {"labels": {"app": "db"}}, "egress": [{"hosts": ["./*"]}]}),
            False,
        ),
        (resource("DestinationRule", "d", {"host": "db"}, namespace="team"), True),
        (resource("Service", "web", {"ports": [{"port": 80}]}), False),
    ],
)
def test_which_dropped_policies_a_proxy_runs(text, is_run):
    entries = read_entries(Loader(), text, "a.yaml")
    assert all(entry.document for entry in entries)
    previous = PreviousStore(DIRECTORY, ("/b",), {entry.key for entry in entries}, entries)
    web = ProxyAttributes(kind="sidecar", namespace="default", labels=(("app", "web"),))
    assert any(each.applies_to(web) for each in previous.find_dropped(SourceSet("files"))) == is_run
    assert previous.find_dropped(SourceSet("files", read_entries(Loader(), text, "moved.yaml"))) == []

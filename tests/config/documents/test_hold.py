"""No new route goes live while a protection is unreadable, and running routes continue."""

import errno
import json
import os
import time
from pathlib import Path

import attrs
import pytest

from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.hold import ROUTE_KINDS, RouteHold
from meshd.config.documents.source import SourceSet, read_entries
from meshd.config.documents.text import as_object
from meshd.config.extensions.registry import KINDS
from meshd.config.model.findings import HELD_BACK
from meshd.config.yaml.loader import Loader
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.reader import FileReader

ISTIO, API = "networking.istio.io", "gateway.networking.k8s.io"


def resource(group, kind, name, spec, **metadata):
    value = {"apiVersion": f"{group}/v1", "kind": kind, "metadata": {"name": name, **metadata}, "spec": spec}
    return f"---\n{json.dumps(value)}\n"


def rule(path, host="web", **others):
    return {"match": [{"uri": {"prefix": path}}], "route": [{"destination": {"host": host}}], **others}


def route(name="shop", *rules, hosts=("shop.example.com",), **metadata):
    spec = {"hosts": hosts, "gateways": ["public"], "http": rules or [rule("/")]}
    return resource(ISTIO, "VirtualService", name, spec, **metadata)


def deny(name="deny", path="/admin", **metadata):
    spec = {"action": "DENY", "rules": [{"to": [{"operation": {"paths": [path]}}]}]}
    return resource("security.istio.io", "AuthorizationPolicy", name, spec, **metadata)


BROKEN = deny("new")[:-3] + "\n"
REFUSAL = {"match": [{"uri": {"prefix": "/admin"}}], "directResponse": {"status": 403}}
REDIRECT = {"match": REFUSAL["match"], "redirect": {"uri": "/"}}
NEW = route("blog", hosts=["blog.example.com"])


class Process:
    """Reads a directory as a control plane does, on a manual clock. ``seen`` has each name that was ever in force."""

    def __init__(self, home):
        self.home, self.root, self.now, self.seen = home, home / "store", 0.0, set()
        self.root.mkdir()

    def start(self, *, has_state=True):
        self.memory = LastValidResourceStore(self.home / "state") if has_state else None
        store = DirectoryStore([self.root], Loader(), wall_clock=lambda: time.time() + self.now)
        self.reader = FileReader(store, lambda: self.now, memory=self.memory)
        self.merger = SourceMerger(self._note)
        self.read()

    def restart(self):
        self.start()

    def _note(self, merged, _change):
        self.specs = {each.name: as_object(each).get("spec") for each in merged.documents}
        self.held = {
            each.resource.rpartition("/")[2]: each.message for each in merged.findings if each.code == HELD_BACK
        }
        self.seen.update(self.specs)

    def read(self, seconds=60):
        end = self.now + seconds
        while True:
            sources = self.sources = self.reader.read()
            if not (sources.pending and sources.pending.is_first):
                self.merger.accept(sources)
                self.merger.flush()
            if sources.pending is None or self.now + sources.pending.delay > end:
                break
            self.now += sources.pending.delay
        if self.memory is not None:
            self.memory.save()

    def write(self, **texts):
        for name, text in texts.items():
            path = self.root / f"{name}.yaml"
            path.unlink() if text is None else path.write_text(text)

    def change(self, **texts):
        self.write(**texts)
        self.read()


@pytest.fixture
def process(tmp_path):
    process = Process(tmp_path)
    process.write(shop=route("shop", rule("/a"), rule("/b")), deny=deny())
    process.start()
    return process


with_restart = pytest.mark.parametrize("step", [Process.read, Process.restart])


@with_restart
@pytest.mark.parametrize(
    "texts",
    [
        {"a": NEW + BROKEN},
        {"a": BROKEN + NEW},
        {"a": NEW, "z": BROKEN},
        {"a": BROKEN, "z": NEW},
        {"a": NEW, "deny": deny().replace("paths", "pathes")},
        {"a": NEW, "deny": "404: Not Found\n"},
        {"a": NEW, "z": deny("new", namespce="istio-system")},
        {"a": NEW, "z": deny("new").replace('"spec": {', '"spec": {"selector": "gateway", ')},
    ],
    ids=lambda _: "",
)
def test_a_new_route_waits_for_its_protection(process, step, texts):
    process.write(**texts)
    step(process)
    process.restart()
    assert "blog" not in process.seen
    assert {"shop", "deny"} <= process.specs.keys()
    assert list(process.held) == ["blog"]
    assert "is unreadable and may be an access policy" in process.held["blog"]
    process.change(**dict.fromkeys(texts) | {"a": NEW + deny("new"), "deny": deny()})
    assert process.specs.keys() == {"shop", "deny", "blog", "new"}
    assert not process.held


def test_holds_without_a_state_directory(process):
    process.start(has_state=False)
    process.change(a=NEW + BROKEN)
    assert process.specs.keys() == {"shop", "deny"}


def test_other_sources_learn_since_when_routes_are_held(process):
    process.change(login=BROKEN)
    hold = process.sources.hold
    process.now += 100
    process.restart()
    assert process.sources.hold == hold
    assert "login.yaml" in hold.cause
    process.change(login=None)
    assert process.sources.hold is None


def test_the_first_start_holds_all_routes(tmp_path):
    process = Process(tmp_path)
    process.write(a=NEW + BROKEN)
    process.start()
    assert not process.seen


@pytest.mark.parametrize(("name", "holds"), [("login.yaml", True), ("policies", True), ("lost+found", False)])
def test_a_path_that_cannot_be_opened_may_have_a_protection(process, monkeypatch, name, holds):
    def refusing(function):
        def call(path, *arguments, **options):
            if str(path).endswith(name):
                raise PermissionError(errno.EACCES, "Permission denied")
            return function(path, *arguments, **options)

        return call

    path = process.root / name
    path.touch() if path.suffix else path.mkdir()
    # File modes do not stop root.
    monkeypatch.setattr(Path, "open", refusing(Path.open))
    monkeypatch.setattr("os.scandir", refusing(os.scandir))
    process.change(blog=NEW)
    assert ("blog" not in process.specs) == holds
    assert (name in process.held.get("blog", "")) == holds


@pytest.mark.parametrize("text", ["services: {web: [\n", route("other")[:-3], deny("new").replace("paths", "pathes")])
def test_other_mistakes_and_covered_ones_hold_nothing(process, text):
    process.change(blog=NEW, z=text)
    assert "blog" in process.specs
    assert not process.held


def test_an_emptied_file_does_not_release_the_route_at_once(process):
    process.change(blog=NEW, login=BROKEN)
    process.write(login="")
    process.read(seconds=2)
    assert "blog" not in process.seen
    process.read()
    assert "blog" in process.specs


def test_the_substitute_of_a_new_route_is_held(process):
    process.change(blog=route("blog", REFUSAL, rule("/x", timeout="soon"), rule("/")), login=BROKEN)
    assert "blog" not in process.seen


def split(first, second):
    targets = [{"destination": {"host": host}, "weight": weight} for host, weight in (("web", first), ("db", second))]
    return rule("/a") | {"route": targets}


def version(*rules, **others):
    return route("shop", *rules, **others)


@with_restart
@pytest.mark.parametrize(
    ("before", "after", "is_held"),
    [
        (version(), version(hosts=["shop.example.com", "new.example.com"]), True),
        (version(rule("/a")), version(rule("/a"), rule("/b")), True),
        (version(rule("/a")), version(rule("/")), True),
        (version(rule("/a")), version({"route": rule("/a")["route"]}), True),
        (version(rule("/a")), version(rule("/a", "db")), True),
        (version(rule("/a")), version(rule("/a", rewrite={"uri": "/admin"})), True),
        (version(), version().replace('"public"', '"public", "other"'), True),
        (version(REFUSAL, rule("/")), version(rule("/")), True),
        (version(REFUSAL, rule("/")), version(rule("/"), REFUSAL), True),
        (version(REDIRECT, rule("/")), version(rule("/")), True),
        (version(rule("/admin", "login"), rule("/")), version(rule("/")), True),
        (version(rule("/admin", rewrite={"uri": "/login"}), rule("/")), version(rule("/")), True),
        (
            version(REDIRECT | {"match": rule("/x")["match"] + REDIRECT["match"]}, rule("/")),
            version(REDIRECT, rule("/")),
            True,
        ),
        (version(rule("/a"), rule("/")), version(rule("/")), False),
        (version(rule("/a", "db"), rule("/b")), version(rule("/b")), False),
        (version(rule("/a", "db"), rule("/")), version(rule("/a", "db")), False),
        (version(split(100, 0)), version(split(90, 10)), True),
        (version(split(90, 10)), version(split(50, 50)), False),
        (version(rule("/a"), rule("/b")), version(rule("/b")), False),
        (version(hosts=["a.example.com", "b.example.com"]), version(hosts=["b.example.com"]), False),
        (version(rule("/")), version(REFUSAL, rule("/")), False),
        (version(rule("/a")), version(rule("/a", timeout="3s")), False),
    ],
    ids=lambda _: "",
)
def test_a_running_route_changes_only_if_it_serves_no_more(process, step, before, after, is_held):
    process.change(shop=before)
    running = process.specs["shop"]
    process.write(shop=after, login=BROKEN)
    step(process)
    process.restart()
    assert (process.specs["shop"] == running) == is_held
    assert ("shop" in process.held) == is_held


@with_restart
@pytest.mark.parametrize(("host", "is_held"), [("shop.example.com", True), ("blog.example.com", False)])
def test_a_removed_route_stays_if_another_one_would_serve_its_requests(process, step, host, is_held):
    process.change(shop=version(rule("/")), closed=route("closed", REDIRECT, hosts=[host]))
    process.write(closed=deny("other"), login=BROKEN)
    step(process)
    assert ("closed" in process.specs) == is_held


def test_the_most_specific_rule_of_an_http_route_stays(process):
    admin = {"matches": [{"path": {"value": "/admin"}}], "backendRefs": [{"name": "login", "port": 80}]}
    process.change(site=resource(API, "HTTPRoute", "site", {**PARENT, "rules": [BACKEND, admin]}))
    process.change(site=resource(API, "HTTPRoute", "site", {**PARENT, "rules": [BACKEND]}), login=BROKEN)
    assert "site" in process.held


PARENT = {"parentRefs": [{"name": "public"}]}
BACKEND = {"backendRefs": [{"name": "web", "port": 80}]}
SPECS = {
    (ISTIO, "VirtualService"): {"hosts": ["a.test"], "http": [rule("/")]},
    (ISTIO, "Gateway"): {"servers": [{"port": {"number": 80, "name": "a", "protocol": "HTTP"}, "hosts": ["a.test"]}]},
    (API, "Gateway"): {"gatewayClassName": "istio", "listeners": [{"name": "a", "port": 80, "protocol": "HTTP"}]},
    (API, "ListenerSet"): {"parentRef": {"name": "a"}, "listeners": [{"name": "a", "port": 80, "protocol": "HTTP"}]},
    (API, "GatewayClass"): {"controllerName": "istio.io/gateway-controller"},
    (API, "HTTPRoute"): {**PARENT, "rules": [BACKEND]},
    (API, "GRPCRoute"): {**PARENT, "rules": [BACKEND]},
    (API, "TLSRoute"): {**PARENT, "hostnames": ["a.test"], "rules": [BACKEND]},
    (API, "TCPRoute"): {**PARENT, "rules": [BACKEND]},
    (API, "ReferenceGrant"): {
        "from": [{"group": API, "kind": "HTTPRoute", "namespace": "a"}],
        "to": [{"group": "", "kind": "Service"}],
    },
    ("networking.k8s.io", "Ingress"): {"rules": [{"host": "a.test"}]},
    ("networking.k8s.io", "IngressClass"): {"controller": "istio.io/ingress-controller"},
}
TCP_SERVICES = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: blog}, data: {'5432': 'default/db:5432'}}\n"


@pytest.mark.parametrize(
    "text", [*(resource(*kind, "blog", spec) for kind, spec in SPECS.items()), TCP_SERVICES], ids=lambda _: ""
)
def test_holds_every_kind_that_publishes(process, text):
    process.change(blog=text, login=BROKEN)
    assert "blog" not in process.seen
    process.change(login=None)
    process.change(login=BROKEN)
    process.restart()
    assert "blog" in process.specs


def test_knows_every_kind_of_route():
    kinds = {(kind.group, kind.name) for kind in KINDS if kind.name.endswith(("Route", "Gateway"))}
    assert kinds <= ROUTE_KINDS == SPECS.keys()


def test_a_removed_or_moved_route_is_not_held(process):
    process.change(blog=NEW)
    process.change(login=BROKEN, blog=None, shop=None, moved=route("shop", rule("/a"), rule("/b")))
    assert process.specs.keys() == {"shop", "deny"}
    assert not process.held


@with_restart
@pytest.mark.parametrize("name", ["shop", "renamed"])
def test_a_route_that_is_replaced_continues_with_its_protection(process, step, name):
    running = dict(process.specs)
    process.write(shop=None, deny=None, moved=route(name, rule("/c")), login=BROKEN)
    step(process)
    process.restart()
    assert process.specs == running
    assert process.held.keys() == {"shop", "deny", name}
    process.change(login=None)
    assert process.specs.keys() == {name}


def test_protections_change_while_only_additions_are_held(process):
    running = process.specs["deny"]
    process.change(shop=route("shop", rule("/a"), rule("/b"), rule("/c")), deny=deny(path="/*"), login=BROKEN)
    assert process.specs["deny"] != running


def held_in_cluster(hold, *texts):
    entries = [entry for index, text in enumerate(texts) for entry in read_entries(Loader(), text, str(index))]
    published = hold.apply(attrs.evolve(SourceSet("cluster", entries), cluster=""))
    return {entry.key.name for entry in published.entries if any(each.code == HELD_BACK for each in entry.findings)}


def without_scope(**metadata):
    return deny(**metadata).replace('"spec": {', '"spec": {"selector": "gateway", ')


@pytest.mark.parametrize(
    ("namespace", "held"), [("a", {"own", "caller"}), ("istio-system", {"own", "caller", "other"})]
)
def test_in_a_cluster_a_mistake_holds_only_the_routes_that_it_can_cover(namespace, held):
    hold = RouteHold()
    held_in_cluster(hold)
    routes = route("own", namespace="a"), route("caller", rule("/", "web.a.svc.cluster.local")), route("other")
    assert held_in_cluster(hold, without_scope(namespace=namespace), *routes) == held


def test_a_new_pod_runs_the_routes_that_are_older_than_the_protection():
    old, new = (
        route(name, creationTimestamp=f"{year}-01-01T00:00:00Z") for name, year in (("old", 2020), ("new", 2022))
    )
    assert held_in_cluster(RouteHold(), old, new, without_scope(creationTimestamp="2021-01-01T00:00:00Z")) == {"new"}


@with_restart
def test_an_unreadable_file_of_a_namespace_directory_holds_only_its_routes(process, step):
    (process.root / "namespace=staging").mkdir()
    own = route("preview", rule("/", "web.staging.svc.cluster.local"), hosts=["preview.example.com"])
    process.write(**{"namespace=staging/deny": BROKEN, "blog": NEW, "preview": own})
    step(process)
    assert set(process.held) == {"preview"}
    assert "blog" in process.specs

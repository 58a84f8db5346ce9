"""The single rules of ``readings.py`` and ``removals.py``. ``tests/control/sources/test_reader.py`` has whole cases."""

import random
import time
from pathlib import Path

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.decision import Verdict
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.config.documents.directory import DELETED, DirectoryStore, Tree, unreadable_finding
from meshd.config.documents.readings import MAX_WAIT, REMOVAL_REST, REST, Scan, State, decide, start
from meshd.config.documents.removals import GONE, MOUNT_DELETED, REPLACED, Reading, compare, places_of
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Origin
from meshd.config.yaml.loader import Loader


def policy(name, ports="12"):
    head = f"---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {{name: {name}}}\n"
    rules = "".join(f"  - to: [{{operation: {{ports: ['{port}']}}}}]\n" for port in ports)
    return f"{head}spec:\n  action: DENY\n  rules:\n{rules}"


def instance(name, host=1, last_line="  weight: 1\n"):
    head = f"---\napiVersion: networking.istio.io/v1\nkind: WorkloadEntry\nmetadata: {{name: {name}}}\n"
    return f"{head}spec:\n  address: 10.0.0.{host}\n{last_line}"


P, Q, A, B = policy("p"), policy("q"), instance("a"), instance("b")
INVALID_P = P.replace("action", "acton")
LOADER = Loader()


def names_of(places):
    return "".join(sorted(key.name for key, _ in places))


class Files:
    """A store in the working directory. A keyword names a YAML file, and None deletes it."""

    def __init__(self, **texts):
        self.store = DirectoryStore([Path("store")], LOADER, wall_clock=time.time)
        tree = self.write(**texts)
        self.state = State(compare(Reading(), tree).reading, Scan(tree))

    def write(self, **texts):
        for name, text in texts.items():
            file = Path(f"store/{name}.yaml")
            file.parent.mkdir(parents=True, exist_ok=True)
            if text is None:
                file.unlink()
            else:
                # A new inode shows the write, even if the text and the time are the same.
                Path("new").write_text(text)
                Path("new").replace(file)
        return self.store.scan()

    def at(self, now, *, git="", is_torn=False, is_command=False, **texts):
        """Write, scan and decide. Returns the names of the resources in force."""
        tree = attrs.evolve(self.write(**texts), is_torn=is_torn)
        written = {f"store/{name}.yaml" for name in texts if is_command}
        self.state = decide(self.state, Scan(tree, now, now, git, written))
        reading = self.state.published
        keys = [entry.key for file in reading.tree.files for entry in reading.tree.entries_of(file) if entry.key]
        return names_of([*((key, "") for key in keys), *reading.kept])

    def text_of(self, name):
        return self.state.published.tree.texts[f"store/{name}.yaml"][1].decode()

    def time_of_rest(self):
        """Scan whenever the decision asks for it, until nothing waits."""
        while self.state.pending:
            self.at(self.state.last_scan.ended_at + self.state.pending.delay)
        return pytest.approx(self.state.last_scan.began_at, abs=0.02)


@pytest.fixture(autouse=True)
def working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


MISSING_CASES = {
    "a move": ({"x": P}, {"x": None, "y": P}, "", ""),
    "a move out of an invalid file": ({"x": P + Q}, {"x": INVALID_P, "y": Q}, "", ""),
    "a move out of an unreadable file": ({"x": P}, {"x": P + "[", "y": P}, "", "p"),
    "a copy remains beside an error": ({"x": P, "y": P, "z": "name: [p"}, {"x": None}, "p", ""),
    "an invalid copy remains": ({"x": P, "y": INVALID_P}, {"x": None}, "p", "p"),
    "an error in the own file": ({"x": P + Q}, {"x": INVALID_P}, "q", "q"),
    "a failed download": ({"x": P}, {"x": "404: Not Found"}, "p", "p"),
    "an encrypted copy": ({"x": P}, {"x": "apiVersion: ENC[a]\nkind: ENC[b]\nsops: {}"}, "p", "p"),
    "foreign content after a move": ({"x": P}, {"x": "404: Not Found", "y": P}, "", ""),
    "a failed query": ({"x": P}, {"x": "null\n"}, "p", "p"),
    "only comments": ({"x": P}, {"x": "# kind: AuthorizationPolicy\n---\n"}, "p", ""),
    "a mistake alone": ({"x": P}, {"x": P + "["}, "", "p"),
    "a mistake and a comment": ({"x": P, "y": Q}, {"x": P + "[", "y": "#\n" + Q}, "", "p"),
    "a mistake and an edit": ({"x": P, "y": Q}, {"x": P + "[", "y": "#\n" + policy("q", "32") + A}, "p", "p"),
    "a shortened file with a mistake": ({"x": P}, {"x": "kind: ["}, "p", "p"),
    "a lost last rule": ({"x": P}, {"x": policy("p", "3")}, "p", ""),
    "a lost first rule": ({"x": P}, {"x": policy("p", "2")}, "", ""),
    "a changed last rule": ({"x": P}, {"x": policy("p", "13")}, "", ""),
    "a lost last comment": ({"x": P + "# end\n"}, {"x": P}, "", ""),
    "a shorter resource before another": ({"x": P + Q}, {"x": policy("p", "1") + "#\n" + Q}, "", ""),
    "a move with a mistake": ({"x": P}, {"x": None, "y": INVALID_P}, "p", "p"),
    "lost empty lines": ({"x": P + "\n\n"}, {"x": policy("p", "13")}, "", ""),
    "an empty line for the last rule": ({"x": P}, {"x": policy("p", "3") + "\n"}, "p", ""),
    "a cut instance": ({"x": A}, {"x": instance("a", 1, "")}, "a", ""),
    "an edited and shorter instance": ({"x": A}, {"x": instance("a", 2, "")}, "", ""),
    "a cut invalid resource": ({"x": P + "  unknown: 1\n"}, {"x": P}, "", ""),
    "a cut among other changes": (
        {"v": Q + "#\n", "x": P, "z": A + "#\n"},
        {"u": B, "v": "#\n" + Q, "x": policy("p", "1"), "y": policy("r"), "z": "#\n" + A},
        "p",
        "",
    ),
}


@pytest.mark.parametrize(("before", "after", "missing", "kept"), MISSING_CASES.values(), ids=MISSING_CASES)
def test_what_a_writer_may_bring_back_and_what_an_error_keeps(before, after, missing, kept):
    files = Files(**before)
    change = compare(files.state.published, files.write(**after))
    assert (names_of(change.missing), names_of(change.reading.kept)) == (missing, kept)


@pytest.mark.parametrize(("path", "kept"), [("store/team/", "p"), ("store/lost+found/", "")])
def test_an_unreadable_directory_could_hold_any_resource(path, kept):
    files = Files(p=P)
    tree = attrs.evolve(files.write(p=None), uncertain=(path,))
    assert names_of(compare(files.state.published, tree).reading.kept) == kept


def test_a_dangling_link_with_another_name_holds_nothing():
    files = Files(p=P)
    Path("store/team").symlink_to("missing")
    assert names_of(compare(files.state.published, files.write(p=None)).removed) == "p"


@pytest.mark.parametrize(
    ("before", "after", "facts", "loss"),
    [
        ("1:1:0 2:2:0", "1:1:0 1:3:0", (), REPLACED),
        ("1:1:0 1:2:0", "1:1:0 1:3:0", (), None),
        ("1:1:0 1:2:0", "1:1:0 1:3:0", ("links",), REPLACED),
        ("1:1:0 1:2:0", "1:1:0 1:3:0", ("empty",), REPLACED),
        ("1:1:0 1:2:0", "1:4:0 1:3:0", ("empty",), None),
        ("1:1:0 2:2:0", "1:1:0 2:2:0", ("empty",), None),
        ("1:1:0 2:2:0", "1:1:0", (), None),
        ("1:1:0", "1:1:0 1:3:0", ("empty",), None),
        (" 1:2:0", "1:1:0 1:3:0", ("empty",), None),
        (f"1:1:0 {DELETED}", f"1:1:0 {DELETED}", (), MOUNT_DELETED),
    ],
)
def test_which_subdirectory_is_lost(before, after, facts, loss):
    """``before`` and ``after`` have the identities of the store and of the subdirectory."""
    old, new = (dict(zip(("store", "store/team"), text.split(" "), strict=False)) for text in (before, after))
    files = Files(q=Q, **{"team/p": P})
    tree = attrs.evolve(files.write(**{"team/p": None}), identities=new, empty=())
    tree = attrs.evolve(tree, **dict.fromkeys(facts, ("store/team",)))
    reading = compare(attrs.evolve(files.state.published, identities=old), tree).reading
    assert reading.losses.get("store/team") == loss


REST_CASES = {
    "an edit": ({"q": Q}, {}, REST),
    "two edits": ({"q": Q}, {"r": policy("r"), "b": B}, 0.2 + REST),
    "an edit, then an instance": ({"q": Q}, {"b": B}, REST),
    "an edit, then the same instance again": ({"q": Q}, {"a": A}, REST),
    "an edit, then the same policy again": ({"q": Q}, {"p": P}, 0.2 + REST),
    "an edit, then a new empty file": ({"q": Q}, {"new": ""}, REST),
    "an edit, then a growing comment": ({"q": Q, "new": "#\n"}, {"new": "#\n#\n"}, 0.2 + REST),
    "two empty files": ({"x": ""}, {"y": ""}, 0.2 + REST),
    "a removal, then an instance": ({"p": None, "a": None}, {"b": B}, 0.2 + REMOVAL_REST),
    "a removed instance": ({"a": None}, {}, REMOVAL_REST),
    "a removed instance, then another one": ({"a": None}, {"b": B}, REMOVAL_REST),
    "a removed instance, then an edit": ({"a": None}, {"q": Q}, 0.2 + REMOVAL_REST),
    "a removed instance, then the same policy again": ({"a": None}, {"p": P}, 0.2 + REMOVAL_REST),
    "a file that returns at once": ({"p": None}, {"p": P + Q}, 0.2 + REST),
}


@pytest.mark.parametrize(("first", "second", "expected"), REST_CASES.values(), ids=REST_CASES)
def test_when_two_writes_are_published(first, second, expected):
    files = Files(p=P, a=A)
    files.at(0, **first)
    files.at(0.2, **second)
    assert files.time_of_rest() == expected


@pytest.mark.parametrize("name", ["p", "a"])
def test_a_writer_that_has_paused_may_pause_again(name):
    files = Files(p=P, a=A)
    text = files.text_of(name)
    files.at(0, q=Q.replace("DENY", "ALLOW"), **{name: None})
    files.at(1, **{name: text})
    assert files.state.pending.is_held
    assert files.at(2) == "ap"
    assert files.time_of_rest() == 1 + REMOVAL_REST


def resource(kind, name, spec):
    return f"---\napiVersion: networking.istio.io/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {spec}\n"


def route(name, host="", to="web", timeout=1):
    rule = f"{{timeout: {timeout}s, route: [{{destination: {{host: {to}}}}}]}}"
    return resource("VirtualService", name, f"{{hosts: ['{host or name + '.test'}'], gateways: [g], http: [{rule}]}}")


def service(name, port=80):
    return resource("ServiceEntry", name, f"{{hosts: [{name}.test], ports: [{{number: {port}, name: http}}]}}")


def split(first, second):
    targets = f"{{destination: {{host: web}}, weight: {first}}}, {{destination: {{host: api}}, weight: {second}}}"
    return resource("VirtualService", "s", f"{{hosts: [s.test], gateways: [g], http: [{{route: [{targets}]}}]}}")


R, S = route("r"), route("s")
ALLOW = Q.replace("DENY", "ALLOW")
GATEWAY = resource("Gateway", "g", "{servers: [{port: {number: 80, name: h, protocol: HTTP}, hosts: [g.test]}]}")
SUBSETS = resource("DestinationRule", "d", "{host: web.default.svc.cluster.local, subsets: [{name: v1}]}")
SELECTING = resource(
    "ServiceEntry", "e", "{hosts: [e.test], resolution: STATIC, workloadSelector: {labels: {app: shop}}}"
)
DEPLOYMENT = "---\napiVersion: apps/v1\nkind: Deployment\nmetadata: {name: d}\n"
LIMIT = "---\napiVersion: meshd.dev/v1\nkind: Quota\nmetadata: {name: l}\nspec: {amount: 5, per: day}\n"
V1, TO_V1 = instance("a", 1, "  labels: {app: a, version: v1}\n"), route("s", to="web, subset: v1")
# The file x is deleted, and the file y is edited: x, y before, y after, and whether the edit waits.
DEPENDENCY_CASES = {
    "routes of other hosts": (R, S, route("s", to="api"), False),
    "a new route for another host": (R, "", S, False),
    "a service": (P, service("e"), service("e", 81), True),
    "a timeout beside a protection": (P, S, route("s", timeout=2), False),
    "a new DENY policy": (P, "", Q, False),
    "an added DENY rule": (R, Q, policy("q", "312"), False),
    "a removed ALLOW rule": (R, ALLOW, policy("q", "2").replace("DENY", "ALLOW"), False),
    "a route beside a Deployment": (DEPLOYMENT + R, "", S, True),
    "a quota": (R, LIMIT, LIMIT.replace("5", "6"), True),
    "a subset with the version of an instance": (V1, TO_V1, TO_V1.replace("1s", "2s"), False),
    "a selector for that version": (V1, SELECTING, SELECTING.replace("app: shop", "version: v1"), True),
    "other workloads of a ServiceEntry beside a protection": (P, SELECTING, SELECTING.replace("shop", "admin"), True),
    "other weights": (P, split(90, 10), split(50, 50), False),
    "a first weight for a destination": (P, split(100, 0), split(90, 10), True),
    "another subset": (V1, TO_V1.replace("subset: v1", "subset: v2"), TO_V1, True),
    "another name of the same host": (route("r", "web"), "", route("s", "web.default.svc.cluster.local"), True),
    "a renamed route": (R, "", route("s", "r.test"), True),
    "a host below a wildcard": (route("r", "*.test"), "", S, True),
    "a short host below a wildcard": (resource("DestinationRule", "d", "{host: '*.local'}"), "", S, True),
    "a move": (R + P, "", R, True),
    "a route to the service": (service("e"), S, route("s", to="e.test"), True),
    "the subsets of the route": (R, SUBSETS, SUBSETS.replace("v1", "v2"), True),
    "the gateway of the route": (R, GATEWAY, GATEWAY.replace("80", "81"), True),
    "a new route beside a protection": (P, "", S, True),
    "another destination beside a protection": (P, S, route("s", to="api"), True),
    "a removed DENY rule": (R, Q, policy("q", "2"), True),
    "a new ALLOW policy": (R, "", ALLOW, True),
    "a Sidecar": (resource("Sidecar", "c", "{egress: [{hosts: ['./*']}]}"), "", service("e"), True),
    "an error": (R, S, route("s", timeout=2) + "---\n[", True),
}


@pytest.mark.parametrize(("removed", "before", "after", "waits"), DEPENDENCY_CASES.values(), ids=DEPENDENCY_CASES)
def test_which_edit_waits_for_a_removal(removed, before, after, waits):
    files = Files(x=removed, y=before)
    assert not files.state.published.tree.invalid
    files.at(0, x=None, y=after)
    assert files.state.pending.delay == pytest.approx(REST)
    files.at(REST)
    assert (files.text_of("x"), files.text_of("y")) == (removed, before if waits else after)
    assert files.time_of_rest() == REMOVAL_REST
    assert (files.text_of("y"), list(files.state.published.tree.files)) == (after, ["store/y.yaml"])


def selecting(app):
    return f"---\napiVersion: v1\nkind: Service\nmetadata: {{name: web}}\nspec: {{selector: {{app: {app}}}, ports: [{{port: 80}}]}}\n"


WIDER_GATEWAY = GATEWAY.replace("[g.test]", "[g.test, r.test]")
# The route R leads from the gateway to the service, and does not change.
ENDS_OF_ROUTE = {
    "other workloads behind a removed gateway": (WIDER_GATEWAY, selecting("shop"), selecting("admin")),
    "a new service behind a removed gateway": (WIDER_GATEWAY, "", selecting("admin")),
    "other subsets behind a removed gateway": (WIDER_GATEWAY, SUBSETS, SUBSETS.replace("v1", "v2")),
    "other workloads behind a removed root route": (
        resource("VirtualService", "root", "{hosts: [root.test], gateways: [g], http: [{delegate: {name: r}}]}"),
        selecting("shop"),
        selecting("admin"),
    ),
    "a route that a ListenerSet may attach to a removed gateway": (GATEWAY, "", S.replace("[g]", "[other]")),
    "a Secret that an unchanged policy may use": (S, "", "---\napiVersion: v1\nkind: Secret\nmetadata: {name: x}\n"),
    "a new host before a removed service": (selecting("admin"), GATEWAY, WIDER_GATEWAY),
    "a new gateway before a removed service": (selecting("admin"), "", WIDER_GATEWAY),
}


@pytest.mark.parametrize(("removed", "before", "after"), ENDS_OF_ROUTE.values(), ids=ENDS_OF_ROUTE)
def test_an_edit_waits_for_a_removal_at_the_other_end_of_a_route(removed, before, after):
    files = Files(r=R, x=removed, y=before)
    assert not files.state.published.tree.invalid
    files.at(0, x=None, y=after)
    files.at(REST)
    assert files.text_of("y") == before


@pytest.mark.parametrize("rest", [Q + P, P], ids=["a second definition", "a move"])
@pytest.mark.parametrize("old", [Q, ALLOW], ids=["DENY", "ALLOW"])
def test_a_policy_in_another_file_is_compared_with_the_one_that_it_replaces(old, rest):
    files = Files(r=R, x=old + P)
    files.at(0, r=None, x=rest.replace(Q, old), y=policy("q", "2"))
    files.at(REST)
    assert "store/y.yaml" not in files.state.published.tree.files


def test_an_edit_waits_for_a_removed_route_to_its_alias():
    alias = "---\napiVersion: v1\nkind: Service\nmetadata: {name: %s}\nspec: {type: ExternalName, externalName: %s}\n"
    aliases = alias % ("shop", "www.default.svc.cluster.local") + alias % ("www", "web.default.svc.cluster.local")
    files = Files(a=aliases, x=route("r", to="shop"), y=selecting("store"))
    files.at(0, x=None, y=selecting("admin"))
    files.at(REST)
    assert files.text_of("y") == selecting("store")


def test_an_edit_waits_for_an_edit_that_waits():
    files = Files(r=R)
    files.at(0, r=None, s=route("s", to="e.test"), e=service("e"), q=Q)
    assert files.at(REST) == "qr"


@pytest.mark.parametrize("app", ["admin", "Admin"])
def test_a_new_selector_waits_for_the_removal_of_an_instance_that_it_selects(app):
    files = Files(x=instance("a", 1, f"  labels: {{app: {app}}}\n"), y=selecting("shop"))
    files.at(0, x=None, y=selecting(app))
    files.at(REST)
    assert files.text_of("y") == selecting("shop")


def test_a_selector_waits_for_an_instance_whose_removal_has_begun_earlier():
    files = Files(a=A, x=instance("x", 1, "  labels: {app: admin}\n"), y=selecting("shop"))
    files.at(0, a=None)
    files.at(2, x=None)
    assert files.at(REMOVAL_REST) == "webx"
    files.at(REMOVAL_REST, y=selecting("admin"))
    files.at(REMOVAL_REST + 1)
    assert files.text_of("y") == selecting("shop")


def test_a_selector_waits_for_an_instance_that_is_removed_just_after_it():
    files = Files(x=instance("x", 1, "  labels: {app: admin}\n"), y=selecting("shop"))
    files.at(0, y=selecting("admin"))
    files.at(0.2, x=None)
    files.at(REMOVAL_REST)
    assert files.text_of("y") == selecting("shop")
    assert files.time_of_rest() == 0.2 + REMOVAL_REST


def tier_instance(name, host, labels):
    return instance(name, host, f"  labels: {{{labels}}}\n")


def two_paths(name, host, first, second):
    rules = (
        f"{{match: [{{uri: {{prefix: {path}}}}}], route: [{{destination: {{host: {to}}}}}]}}"
        for path, to in (first, second)
    )
    return resource("VirtualService", name, f"{{hosts: ['{host}'], gateways: [g], http: [{', '.join(rules)}]}}")


def path_policy(action, *paths):
    rules = ", ".join(f"{{to: [{{operation: {{paths: [{path}]}}}}]}}" for path in paths)
    return policy("p", "").replace("DENY", action).replace("rules:", f"rules: [{rules}]")


def versions_of_route(name):
    return [
        *(route(name, to=to, timeout=timeout) for to in ("web", "api", "'web', subset: v1") for timeout in (1, 2)),
        route(name, "*.test"),
        two_paths(name, "r.test", ("/a", "api"), ("/c", "web")),
    ]


VERSIONS = {
    "gateway": [GATEWAY.replace("[g.test]", hosts) for hosts in ("['*']", "['*.test']", "[s.test]")],
    "r": versions_of_route("r"),
    "s": versions_of_route("s"),
    "web": [selecting("shop"), selecting("admin")],
    "api": [selecting(app).replace("web", "api") for app in ("shop", "admin")],
    "subsets": [SUBSETS.replace("name: v1", f"name: v1, labels: {{version: {each}}}") for each in ("v1", "v2")],
    "shop": [tier_instance("shop", 1, f"app: shop, version: {each}") for each in ("v1", "v2")],
    "admin": [tier_instance("admin", 2, f"app: {app}, version: v2") for app in ("admin", "shop")],
    "policy": [path_policy(action, *paths) for action in ("ALLOW", "DENY") for paths in (["/a"], ["/a", "/b"])],
}
"""The possible texts of each file of a random store."""


def served(tree):
    """The requests that pass the gateway and a sidecar, each with the instances that may get it."""
    documents = [entry.document for file in tree.files for entry in tree.entries_of(file)]
    config = MeshConfiguration.of(documents, complete=True)
    found = set()
    for url in (f"http://{host}.test/{path}" for host in "rs" for path in "ab"):
        if any(each.kind == "Gateway" for each in documents):
            result = explain(
                config, ExplainRequest.of({"url": url, "mode": "gateway", "through": "g"}), needs_positions=False
            )
            if result.verdict is Verdict.ALLOW:
                found.update((url, endpoint) for endpoint in result.hops[0].decision.endpoints)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_state_between_serves_only_what_the_old_or_the_new_one_serves(seed):
    chance, compared = random.Random(seed), 0
    for _ in range(25):
        texts = {name: chance.choice(versions) for name, versions in VERSIONS.items()}
        files = Files(**texts)
        old = files.state.published.tree
        assert not old.invalid
        # Routes and policies are the kinds that can go first, so most changes have them.
        removed = chance.choice(["r", chance.choice(list(VERSIONS))])
        edited = sorted({chance.choice(["s", "s", "policy"]), chance.choice(["s", *VERSIONS])} - {removed})
        files.at(0, **{removed: None}, **{name: chance.choice(VERSIONS[name]) for name in edited})
        files.at(REST)
        between, new = files.state.published.tree, files.state.last_scan.tree
        if any(between.entries_of(file) != old.entries_of(file) for file in old.files) and (found := served(between)):
            compared += 1
            assert not (more := found - served(old)) or more <= served(new), (texts, removed, edited)
    assert compared


@pytest.mark.parametrize("kind", ["WorkloadEntry", "WorkloadGroup"])
def test_new_labels_wait_for_the_removal_of_a_route(kind):
    spec = (
        "{address: 10.0.0.1, labels: {app: %s}}"
        if kind == "WorkloadEntry"
        else "{metadata: {labels: {app: %s}}, template: {}}"
    )
    files = Files(r=R, s=selecting("shop"), y=resource(kind, "admin", spec % "internal"))
    before = files.state.published.tree.entries_of("store/y.yaml")
    files.at(0, r=None, y=resource(kind, "admin", spec % "shop"))
    files.at(1)
    assert files.state.published.tree.entries_of("store/y.yaml") == before


def test_no_edit_goes_first_if_a_directory_was_replaced():
    files = Files(p=P)
    Path("store").rename("old")
    files.at(0, q=Q)
    assert files.at(1) == "p"


def test_a_waiting_edit_names_its_resources():
    files = Files(p=P)
    files.at(5, q=Q)
    pending = files.state.pending
    assert ([key.name for key in pending.keys], pending.since, pending.is_held) == (["q"], 5, False)
    assert (files.state.wait.changed_path, files.state.overdue) == ("store/q.yaml", set())


def test_git_may_have_written_after_the_scan_at_whose_end_it_has_finished():
    files = Files(p=P)
    files.at(0, q=Q, git="index.lock")
    assert files.at(10) == "p"
    assert files.time_of_rest() == 10 + REST


@pytest.mark.parametrize("texts", [{}, {"a": A}])
def test_nothing_of_a_torn_scan_is_published(texts):
    files = Files(p=P)
    files.at(0, is_torn=True, **texts)
    assert files.at(2 * MAX_WAIT, is_torn=True) == "p"
    assert files.state.pending.delay == pytest.approx(REST)


def test_the_longest_wait_publishes_no_policy_that_was_cut_later():
    files = Files(p=P, q=Q)
    files.at(0, p=policy("p", "1"), git="index.lock")
    files.at(MAX_WAIT - 10, q=policy("q", "1"), git="index.lock")
    files.at(MAX_WAIT, git="index.lock")
    assert (files.text_of("p"), files.text_of("q")) == (policy("p", "1"), Q)
    assert (files.state.pending.since, files.state.pending.is_first) == (MAX_WAIT - 10, False)


def test_each_removed_instance_has_its_own_wait():
    files = Files(a=A, b=B, c=instance("c"))
    for now, name in enumerate("abc"):
        files.at(now, **{name: None})
    assert files.at(REMOVAL_REST) == "bc"
    assert files.state.pending.since == 1
    assert files.at(REMOVAL_REST, is_command=True, p=P) == "bcp"
    assert [files.at(REMOVAL_REST + seconds) for seconds in (1, 2)] == ["cp", "p"]


def test_an_instance_overtakes_a_removal_only_after_the_short_rest():
    files = Files(p=P)
    assert files.at(0, p=None, x=ALLOW + A) == "p"
    assert files.at(REST) == "ap"


@pytest.mark.parametrize(("has_record", "expected"), [(True, REST), (False, REMOVAL_REST)])
def test_a_start_during_an_edit_waits_longer_without_a_record(has_record, expected):
    files = Files(p=P)
    tree = files.state.last_scan.tree
    places = [(entry.key, entry.file) for entry in tree.entries_of("store/p.yaml") if has_record]
    files.state = start(tree, places, tree.identities, Tree())
    files.at(0, q=Q)
    assert files.state.pending.is_first
    assert files.time_of_rest() == expected


def test_a_command_releases_nothing_that_another_error_keeps():
    files = Files(p=P, q=Q)
    files.at(0, p=None, x="name: [p")
    files.time_of_rest()
    assert files.at(10, is_command=True, q="kind: [") == "pq"
    assert files.at(10, is_command=True, x=None) == "q"


def test_the_same_text_waits_for_nothing_unlike_a_new_warning():
    files = Files(p=P)
    files.at(0, p=P)
    assert files.state.pending is None
    Path("store/q.txt").write_text(Q)
    files.at(1)
    assert files.time_of_rest() == 1 + REST


@pytest.mark.parametrize("texts", [{"x": None}, {"x": A}])
def test_a_start_publishes_nothing_while_git_runs(texts):
    files = Files(x="")
    tree = files.write(**texts)
    files.state = start(tree, (), tree.identities, Tree())
    assert [files.at(now, git="index.lock") for now in (0, 1)] == ["", ""]
    assert files.state.is_starting


def test_a_published_removal_does_not_slow_down_the_next_edit():
    files = Files(a=A, b=B)
    files.at(0, a=None)
    assert files.at(REMOVAL_REST, b=None) == "b"
    files.at(REMOVAL_REST, b=B, p=P)
    assert files.time_of_rest() == REMOVAL_REST + REST


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_missing_directory_loses_its_identity_at_once(is_replaced):
    files = Files(p=P)
    Path("store").rename("away")
    if is_replaced:
        Path("store").mkdir()
    files.at(0)
    assert bool(files.state.published.identities["store"]) == is_replaced


EDIT_CASES = {
    "a touched instance before a mistake": (A + "---\n[", A + "---\n[", True),
    "a touched invalid instance": (A + "  unknown: 1\n", A + "  unknown: 1\n", True),
    "a touched instance beside a policy": (A + P, A + P, True),
    "a new instance beside a policy": (P + A, P + A + B, False),
    "a removed instance beside a policy": (P + A + B, P + A, False),
    "a deleted policy": (P, None, True),
}


@pytest.mark.parametrize(("first", "second", "is_edit"), EDIT_CASES.values(), ids=EDIT_CASES)
def test_which_write_prolongs_the_wait_of_an_edit(first, second, is_edit):
    files = Files(q="")
    files.at(0, q=Q, x=first)
    files.at(0.2, x=second)
    assert files.time_of_rest() == REST + 0.2 * is_edit


def test_a_growing_temporary_file_prolongs_the_wait():
    files = Files(p=P)
    Path("store/.a.yaml.x3Tq9z").write_text("#")
    files.at(0, q=Q)
    Path("store/.a.yaml.x3Tq9z").write_text("##")
    files.at(0.2)
    assert files.time_of_rest() == 0.2 + REST


def test_only_git_needs_frequent_scans_during_a_removal():
    files = Files(p=P)
    files.at(0, p=None)
    files.at(1)
    assert files.state.pending.delay == REMOVAL_REST - 1
    assert files.at(10, git="index.lock") == "p"
    assert (files.state.wait.changed_path, files.state.pending.delay) == ("index.lock", pytest.approx(REST))


@pytest.mark.parametrize(("text", "is_starting"), [(P, False), (A, True)], ids=["policy", "instance at a start"])
def test_a_removal_holds_an_edit_even_if_no_write_was_seen(text, is_starting):
    files = Files(x=text)
    files.state = State(files.state.published, Scan(files.write(x=None, q=Q)), is_starting=is_starting)
    assert "q" not in files.at(0)
    assert files.at(REMOVAL_REST) == "q"


def test_a_removed_instance_holds_a_dependent_edit_but_not_its_successor():
    files = Files(a=A)
    files.at(0, a=None)
    assert files.text_of("a") == A
    assert files.at(0.1, b=B) == "ab"
    assert files.state.pending.is_held
    files.at(1, q=Q.replace("DENY", "ALLOW"))
    assert files.at(2) == "ab"


@pytest.mark.parametrize(
    ("texts", "address"),
    [
        ({"a": instance("a", 2)}, "10.0.0.2"),
        ({"a": instance("a", 1, "")}, "10.0.0.1"),
        ({"a": None, "b": A}, "10.0.0.1"),
    ],
    ids=["changed", "cut", "renamed"],
)
def test_only_a_whole_and_changed_instance_overtakes_a_removal(texts, address):
    files = Files(p=P, a=A)
    files.at(0, p=None, **texts)
    assert files.at(1) == "ap"
    (entry,) = files.state.published.tree.entries_of("store/a.yaml")
    assert (entry.document.resource.address, entry.document.resource.weight) == (address, 1)


def test_a_command_ends_only_the_errors_of_its_own_files():
    files = Files(p=P)
    paths = ("store/a.yaml", "store/b.yaml")
    findings = tuple(Finding("code", Level.ERROR, "unreadable", origin=Origin(path)) for path in paths)
    tree = attrs.evolve(files.state.published.tree, findings=findings, uncertain=paths)
    files.state = State(Reading(tree), Scan(tree))
    files.at(0, is_command=True, git="index.lock", a=A)
    tree = files.state.published.tree
    assert (tree.findings, tree.uncertain) == (findings[1:], paths[1:])


def test_a_loss_ends_when_its_last_resource_is_dropped():
    files = Files(p=P, q=Q)
    Path("store").rename("away")
    files.at(0)
    files.time_of_rest()
    torn = attrs.evolve(files.write(), is_torn=True)
    for place, losses in zip(files.state.published.kept, (["store"], []), strict=True):
        files.state = decide(files.state, Scan(torn, 10, 10, dropped=[place]))
        assert list(files.state.published.losses) == losses


def test_an_instance_that_is_only_added_to_a_file_is_no_edit():
    files = Files(x=P + A)
    files.at(0, q=Q)
    tree = files.state.last_scan.tree
    without_instance = tree.with_entries(places_of(tree.entries_of("store/x.yaml")[1:]), ())
    files.state = attrs.evolve(files.state, last_scan=Scan(without_instance))
    files.at(0.2, x=P + A)
    assert files.time_of_rest() == REST


def test_an_unreadable_directory_keeps_its_resources_and_its_identity():
    published = Files(**{"team/p": P}).state.published
    reading = compare(published, Tree(uncertain=("store/team/",))).reading
    assert (list(reading.kept.values()), reading.identities) == (["store/team"], published.identities)


def test_an_error_of_a_path_without_content_holds_nothing():
    tree = Tree(findings=(unreadable_finding("store/pipe.yaml", "it is no file"),))
    assert names_of(compare(Files(p=P).state.published, tree).removed) == "p"


def with_unreadable(tree, path):
    """The file must be empty. Permissions would not stop root."""
    file = attrs.evolve(tree.files[path], findings=(unreadable_finding(path, "denied"),), uncertain=True)
    return tree.with_files({path: file})


def test_an_unreadable_file_keeps_a_moved_resource_without_a_wait():
    files = Files(x=P)
    change = compare(files.state.published, with_unreadable(files.write(x="", y=P), "store/x.yaml"))
    assert (names_of(change.missing), names_of(change.reading.kept)) == ("", "p")


def test_a_new_directory_with_an_unreadable_file_is_not_lost():
    files = Files(x=P)
    Path("store").rename("away")
    reading = compare(files.state.published, with_unreadable(files.write(y=""), "store/y.yaml")).reading
    assert (names_of(reading.kept), reading.losses) == ("p", {})


@pytest.mark.parametrize(("file", "directory"), [("p.yaml", "."), ("/p.yaml", "/")])
def test_the_outermost_directory_of_a_file(file, directory):
    (entry,) = Files(p=P).state.published.tree.entries_of("store/p.yaml")
    published = Reading(kept={(entry.key, file): ""})
    assert compare(published, Tree(absent=(".", "/"))).reading.losses == {directory: GONE}


def with_last_entry(tree, entry):
    file = tree.files[entry.file]
    content = attrs.evolve(file.content, entries=(*file.content.entries[:-1], entry))
    return tree.with_files({entry.file: attrs.evolve(file, content=content)})


def test_a_shorter_resource_before_an_unchanged_one_is_not_truncated():
    files = Files(x=P + Q)
    unchanged = files.state.published.tree.entries_of("store/x.yaml")[-1]
    tree = with_last_entry(files.write(x="#\n" + policy("p", "1") + Q), unchanged)
    assert not compare(files.state.published, tree).truncated


def test_a_resource_that_becomes_invalid_with_the_same_text_is_not_truncated():
    published = Files(x=P).state.published
    (entry,) = published.tree.entries_of("store/x.yaml")
    assert not compare(published, with_last_entry(published.tree, attrs.evolve(entry, document=None))).truncated

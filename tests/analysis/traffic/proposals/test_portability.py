"""What is proposed in `meshd up` decides the same calls in another namespace, where the services have real ports."""

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.proposals.registry import propose
from meshd.config.documents.source import read_entries
from meshd.config.yaml.document import DEFAULTS_FILE
from meshd.config.yaml.loader import Loader
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.messages.evaluation import POLICIES, POLICIES_WITH_PATHS, POLICIES_WITHOUT_PATHS
from tests.support.builders.resources import app_service, deployment, joined
from tests.support.builders.traffic import GET, SERVICES, allowed, configuration, pod, recorded
from tests.support.features import needs_features

PORTS = {"web": 3000, "api": 8000, "db": 5432}
WORKLOADS = joined(*(deployment(name, f"app: {name}", f"serviceAccountName: {name}") for name in PORTS))


def mesh_of(texts):
    entries = (entry for file, text in texts.items() for entry in read_entries(Loader(), text, file))
    return MeshConfiguration.of(tuple(entry.document for entry in entries if entry.key))


def call(caller, service, namespace="default", port=80, domain="cluster.local"):
    request = ("", "") if service == "db" else ("GET", "/orders")
    identity = f"{domain}/ns/{namespace}/sa/{caller}"
    return CallKind(f"{service}.{namespace}.svc.cluster.local", port, identity, *request, status=200)


def laptop(policies="", lines=PORTS):
    from meshd.features.up.resources import default_resources

    return mesh_of({DEFAULTS_FILE: default_resources(list(lines), 15080), "w.yaml": WORKLOADS, "a.yaml": policies})


@needs_features("up")
def test_policies_move_to_another_namespace():
    text = propose("policies", laptop(), recorded(call("web", "api"), call("api", "db")), "").text
    services = joined(*(app_service(name, f"{{name: app, port: {port}}}") for name, port in PORTS.items()))
    server = mesh_of({"namespace=shop/services.yaml": joined(services, WORKLOADS), "namespace=shop/a.yaml": text})
    calls = {(one, other): call(one, other, "shop", PORTS[other]) for one in PORTS for other in PORTS if one != other}
    strangers = [
        attrs.evolve(calls["api", "db"], caller=caller)
        for caller in ("cluster.local/ns/staging/sa/api", "partner.example/ns/shop/sa/api")
    ]
    assert allowed(server, [*calls.values(), *strangers]) == {calls["web", "api"], calls["api", "db"]}


@needs_features("up")
def test_only_the_laptop_allows_its_tests():
    from meshd.features.up.plan import COMMAND_SERVICE

    calls = [call("web", "api"), call(COMMAND_SERVICE, "api"), call(COMMAND_SERVICE, "db")]
    text = "---\n".join(propose("policies", laptop(), recorded(*calls), name).text for name in ("api", "db"))
    assert allowed(laptop(text), [*calls, call("web", "db")]) == set(calls)
    services = joined(*(app_service(name, f"{{name: app, port: {port}}}") for name, port in PORTS.items()))
    server = mesh_of({"namespace=shop/services.yaml": joined(services, WORKLOADS), "namespace=shop/a.yaml": text})
    tests = [
        attrs.evolve(call("", name, "shop", PORTS[name]), caller=f"cluster.local/ns/{namespace}/sa/{COMMAND_SERVICE}")
        for name in ("api", "db")
        for namespace in ("shop", "default")
    ]
    web = call("web", "api", "shop", PORTS["api"])
    assert allowed(server, [web, *tests]) == {web}


@needs_features("up")
def test_only_the_laptop_allows_a_caller_without_a_line():
    calls = [call("api", "db"), call("tools", "db")]
    proposal = propose("policies", laptop(), recorded(*calls), "db")
    assert allowed(laptop(proposal.text), calls) == set(calls)
    services = app_service("db", "{name: app, port: 5432}")
    server = mesh_of({"namespace=shop/s.yaml": joined(services, WORKLOADS), "namespace=shop/a.yaml": proposal.text})
    api, tools = (call(name, "db", "shop", 5432) for name in ("api", "tools"))
    assert allowed(server, [api, tools, attrs.evolve(tools, caller=calls[1].caller)]) == {api}
    assert ["tools" in note for note in proposal.notes] == [True]


@needs_features("up")
def test_a_proposal_for_one_service_has_no_note_about_the_others():
    assert propose("policies", laptop(), recorded(call("web", "api"), call("api", "db")), "api").notes == ()


@needs_features("up")
def test_the_laptop_names_paths_only_on_request():
    built = attrs.evolve(call("web", "api"), method="POST", path="/assets/index-LtvE9gsp.js")

    def allowed_by(kind, *calls):
        text = propose(kind, laptop(), recorded(*calls), "").text
        return allowed(laptop(text), [call("web", "api"), built, call("db", "api")])

    assert allowed_by(POLICIES, call("web", "api")) == {call("web", "api"), built}
    assert allowed_by(POLICIES_WITH_PATHS, call("web", "api")) == {call("web", "api")}
    # No pattern can name this path.
    assert built in allowed_by(POLICIES, attrs.evolve(call("web", "api"), path="/src/[id]/{a}.js"))


def test_other_meshes_name_paths_unless_told_not_to():
    calls = [RecordedCalls(GET, 50_000, 1.0, 2.0), RecordedCalls(attrs.evolve(GET, path="/seldom"), 1, 1.0, 2.0)]
    assert "/seldom" in propose(POLICIES, configuration(SERVICES), calls, "").text
    text = propose(POLICIES_WITHOUT_PATHS, configuration(SERVICES), calls, "").text
    assert ("- from:" in text, "methods" in text, "/seldom" in text) == (True, False, False)


@needs_features("up")
def test_settings_name_no_namespace():
    calls = [RecordedCalls(attrs.evolve(call("web", "api"), status=503), 2000, 1.0, 2.0, times=(5.0,), counts=(2000,))]
    for kind in ("sidecars", "timeouts", "outlier-detection"):
        text = propose(kind, laptop(), calls, "").text
        assert "namespace:" not in text
        assert ".default." not in text


@needs_features("up")
def test_a_source_has_no_more_accounts_than_are_valid():
    jobs = [f"job{number}" for number in range(17)]
    calls = recorded(*(call(job, "api") for job in jobs))
    assert propose("policies", laptop(lines=[*PORTS, *jobs]), calls, "api").text.count("serviceAccounts") == 2


def test_other_meshes_keep_the_namespace_and_the_port():
    connection = attrs.evolve(GET, port=5432, method="", path="")
    text = propose("policies", configuration(SERVICES), recorded(connection), "").text
    assert "namespace: default" in text
    assert "5432" in text
    with_pods = configuration(SERVICES, pod("other", "10.0.0.1"))
    assert "serviceAccounts" not in propose("policies", with_pods, recorded(GET), "").text

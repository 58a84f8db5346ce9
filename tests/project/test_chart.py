"""What Helm renders from the chart. ``tests/kubernetes`` installs it on a real node."""

from __future__ import annotations

import re
import shutil
import subprocess
from typing import Any

import pytest
import yaml

from meshd import __version__
from meshd.config.kinds.containers import DEFAULT_RESOURCES, GATEWAY_RESOURCES, parse_resources, requests_above_limit
from meshd.control.kubernetes.injection.pod import Sidecar, inject
from meshd.control.sources.kubernetes.cache import CHART_ANNOTATION, CHART_REMOVAL_DELAY
from tests.support.features import needs_features
from tests.support.servers.node import blocks
from tests.support.system.paths import DOCS
from tests.support.system.programs import run_command
from tests.support.system.releases import ROOT, unpack
from tools import chart

PAIRS = ("meshd-control", "meshd-gateway")
PLAIN = ROOT / "deploy" / "meshd.yaml"

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not chart.HELM, reason="needs helm")]


def rendered(**values: Any) -> dict[tuple[str, str], Any]:
    documents = (each for each in yaml.load_all(chart.render(values), yaml.CSafeLoader) if each)
    return {(each["kind"], each["metadata"]["name"]): each for each in documents}


def pod_of(found, name):
    return found["Deployment", name]["spec"]["template"]["spec"]


def test_the_plain_manifests_are_those_of_the_chart(capsys: pytest.CaptureFixture[str]) -> None:
    chart.main()
    assert capsys.readouterr().out == PLAIN.read_text(encoding="utf-8"), "python -m tools.chart > deploy/meshd.yaml"


@needs_features("mixer")
def test_the_chart_accepts_a_converted_istio_operator() -> None:
    from meshd.features.mixer.migration.converter import Text
    from meshd.features.mixer.migration.operator.values import convert_to_values

    service = {"loadBalancerSourceRanges": ["10.0.0.0/8"], "ports": [{"name": "tls", "port": 443, "nodePort": 30443}]}
    networks = {"east": {"endpoints": [{"fromCidr": "10.1.0.0/16"}], "gateways": [{"address": "10.0.0.1", "port": 1}]}}
    spec = {
        "profile": "demo",
        "components": {"ingressGateways": [{"name": "partners", "k8s": {"service": service, "replicaCount": 3}}]},
        "values": {"global": {"meshNetworks": networks}},
    }
    (values,) = convert_to_values([Text("a.yaml", yaml.safe_dump({"kind": "IstioOperator", "spec": spec}))]).documents
    found = rendered(**values)
    deployments = {name for kind, name in found if kind == "Deployment"}
    assert deployments == {"meshd-control", "meshd-egress-gateway", "partners"}
    assert found["Service", "partners"]["spec"].items() >= service.items()
    assert found["Deployment", "partners"]["spec"]["replicas"] == 3
    assert yaml.safe_load(found["ConfigMap", "istio"]["data"]["meshNetworks"]) == {"networks": networks}


@needs_features("mixer")
def test_converted_gateways_do_not_get_the_resources_of_sidecars() -> None:
    from meshd.features.mixer.migration.converter import Text
    from meshd.features.mixer.migration.operator.values import convert_to_values

    small = {"requests": {"cpu": "10m", "memory": "40Mi"}, "limits": {"cpu": "100m", "memory": "128Mi"}}
    gateways = [{"name": "istio-ingressgateway"}, {"name": "partners", "k8s": {"resources": {"limits": {"cpu": "4"}}}}]
    spec = {"components": {"ingressGateways": gateways}, "values": {"global": {"proxy": {"resources": small}}}}
    (values,) = convert_to_values([Text("a.yaml", yaml.safe_dump({"kind": "IstioOperator", "spec": spec}))]).documents
    found = rendered(**values)
    assert parse_resources(control_flags(found)["--proxy-resources"]) == small
    for name, cpus in (("meshd-gateway", "2"), ("partners", "4")):
        (proxy,) = found["Deployment", name]["spec"]["template"]["spec"]["containers"]
        assert proxy["resources"] == {**GATEWAY_RESOURCES, "limits": {"cpu": cpus, "memory": "1Gi"}}


@needs_features("mixer")
@pytest.mark.parametrize(
    "resources",
    [
        {"requests": {"cpu": "4", "memory": "2Gi"}},
        {"limits": {"cpu": "50m", "memory": "60Mi"}},
        {"requests": {"cpu": "4", "memory": None}, "limits": {"cpu": None, "memory": "60Mi"}},
    ],
)
def test_no_default_puts_a_converted_request_above_its_limit(resources) -> None:
    from meshd.features.mixer.migration.converter import Text
    from meshd.features.mixer.migration.operator.values import convert_to_values

    own = {"resources": resources}
    spec = {"values": {"pilot": own, "global": {"proxy": own}, "gateways": {"istio-ingressgateway": own}}}
    (values,) = convert_to_values([Text("a.yaml", yaml.safe_dump({"kind": "IstioOperator", "spec": spec}))]).documents
    found = rendered(**values)
    results = [parse_resources(control_flags(found)["--proxy-resources"])]
    for (kind, _), resource in found.items():
        if kind == "Deployment":
            results += [container["resources"] for container in resource["spec"]["template"]["spec"]["containers"]]
    assert len(results) == 3
    for result in results:
        assert not requests_above_limit(result)
        for group, quantities in resources.items():
            assert all(result[group][name] == amount for name, amount in quantities.items() if amount)


@needs_features("mixer")
def test_the_converter_knows_the_resources_of_the_control_plane() -> None:
    from meshd.features.mixer.migration.operator.resources import CONTROL_RESOURCES

    resources = yaml.safe_load((chart.CHART / "values.yaml").read_text())["control"]["resources"]
    assert {"limits": {}} | resources == CONTROL_RESOURCES


def test_the_installation_page_creates_all_namespaces_before_helm_needs_them() -> None:
    preparation = "".join(blocks("install", "2. Install the mesh")).partition("helm install")[0]
    for resource in rendered(meshConfig={"accessLogFile": "/dev/stdout"}).values():
        if namespace := resource["metadata"].get("namespace"):
            assert f"kubectl create namespace {namespace}\n" in preparation


def test_the_state_needs_no_volume() -> None:
    found = rendered(control={"caSecret": "cacerts", "abandonRoot": "1234", "storage": "2Gi"})
    assert ("PersistentVolumeClaim", "meshd-control") not in found
    expected = {"--ca-dir": "/etc/cacerts", "--state-secret": "meshd-system/meshd-state", "--abandon-root": "1234"}
    assert control_flags(found).items() >= expected.items()


def test_the_control_plane_cannot_add_containers_to_pods() -> None:
    assert "ephemeralcontainers" not in chart.render({})


def test_the_url_of_the_webhook_stays_in_its_secret() -> None:
    assert "--notify-file" not in control_flags(rendered())
    found = rendered(control={"notifySecret": "chat"})
    pod = pod_of(found, "meshd-control")
    volume, mount = pod["volumes"][-1], pod["containers"][0]["volumeMounts"][-1]
    assert volume == {"name": mount["name"], "secret": {"secretName": "chat", "optional": True}}
    assert control_flags(found)["--notify-file"] == f"{mount['mountPath']}/url"


def test_with_a_revision_only_who_names_it_is_injected() -> None:
    webhooks = rendered(revision="next")["MutatingWebhookConfiguration", "meshd"]["webhooks"]
    assert [each["name"].partition(".injection")[0] for each in webhooks] == ["rev.namespace", "rev.object"]
    assert webhooks[0]["namespaceSelector"]["matchExpressions"][0]["values"] == ["next"]
    assert len(rendered()["MutatingWebhookConfiguration", "meshd"]["webhooks"]) == 4


def test_operators_may_change_the_mesh_if_somebody_wants_it() -> None:
    (editing, *_) = yaml.safe_load_all((chart.CHART.parent / "editing.yaml").read_text(encoding="utf-8"))
    rules = rendered(control={"edits": True})["ClusterRole", "meshd-control"]["rules"]
    assert editing["rules"][0] in rules
    assert len(rendered()["ClusterRole", "meshd-control"]["rules"]) == len(rules) - 1


def test_registries_and_clouds_are_told_what_they_want() -> None:
    secrets, limits = [{"name": "registry"}], {"limits": {"memory": "512Mi"}}
    cloud = {"service.beta.kubernetes.io/aws-load-balancer-type": "nlb"}
    settings = [{"name": "MESHD_GATEWAY_DRAIN_TIMEOUT", "value": "20"}]
    own = {"resources": limits, "serviceAnnotations": cloud, "env": settings}
    found = rendered(imagePullSecrets=secrets, gateway=own, network="n")
    pods = [each["spec"]["template"]["spec"] for (kind, _), each in found.items() if kind == "Deployment"]
    assert [each["imagePullSecrets"] for each in pods] == [secrets] * 3
    assert found["Service", "meshd-gateway"]["metadata"]["annotations"] == cloud
    gateway = pod_of(found, "meshd-gateway")["containers"][0]
    assert (gateway["resources"], gateway["env"][-1:]) == (
        {**GATEWAY_RESOURCES, "limits": {"cpu": "2", "memory": "512Mi"}},
        settings,
    )


def test_the_control_plane_gets_its_environment_variables() -> None:
    secret = {"secretKeyRef": {"name": "consul", "key": "token"}}
    settings = [{"name": "MESHD_CONTROL_CERTIFICATE_TTL", "value": "14d"}, {"name": "TOKEN", "valueFrom": secret}]
    found = pod_of(rendered(control={"env": settings}), "meshd-control")
    assert found["containers"][0]["env"][-2:] == settings


def test_a_variable_of_the_operator_replaces_that_of_the_chart() -> None:
    own = {"name": "HOME", "value": "/tmp"}
    found = rendered(control={"env": [own]}, gateway={"env": [own]})
    for name in PAIRS:
        assert [each for each in pod_of(found, name)["containers"][0]["env"] if each["name"] == "HOME"] == [own]


@pytest.mark.parametrize("ca_secret", ["", "cacerts"])
def test_the_control_plane_gets_more_volumes(ca_secret: str) -> None:
    def pod(**control: Any) -> Any:
        found = rendered(control={"caSecret": ca_secret, **control})
        return pod_of(found, "meshd-control")

    volume = {"name": "vault-ca", "configMap": {"name": "vault-ca"}}
    mount = {"name": "vault-ca", "mountPath": "/etc/vault-ca"}
    default, found = pod(), pod(volumes=[volume], volumeMounts=[mount])
    assert found["volumes"] == [*default["volumes"], volume]
    assert found["containers"][0]["volumeMounts"] == [*default["containers"][0]["volumeMounts"], mount]


def test_the_gateway_can_see_the_addresses_of_clients() -> None:
    assert "externalTrafficPolicy" not in rendered()["Service", "meshd-gateway"]["spec"]
    found = rendered(gateway={"externalTrafficPolicy": "Local"})["Service", "meshd-gateway"]["spec"]
    assert found["externalTrafficPolicy"] == "Local"
    assert found["type"] == "LoadBalancer"


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, {"istio": "ingressgateway"}),
        ({"istio": "ingress"}, {"istio": "ingress"}),
        ({"tier": 1}, {"istio": "ingressgateway", "tier": "1"}),
    ],
)
def test_the_gateway_gets_the_labels_that_gateways_select(given: dict[str, Any], expected: dict[str, str]) -> None:
    found = rendered(gateway={"podLabels": given})
    # external-dns compares the selector of a Gateway with that of the Service.
    assert found["Service", "meshd-gateway"]["spec"]["selector"] == {"app": "meshd-gateway", **expected}
    pod = found["Deployment", "meshd-gateway"]["spec"]["template"]
    assert pod["metadata"]["labels"].items() >= {"app": "meshd-gateway", **expected}.items()


def test_the_service_of_the_gateway_can_have_more_ports() -> None:
    ports = [{"port": 22}, {"name": "db", "port": 5432, "nodePort": 30432}]
    found = rendered(gateway={"extraPorts": ports})["Service", "meshd-gateway"]["spec"]["ports"]
    assert found[2:] == [{"name": "tcp-22", "port": 22}, ports[1]]


@pytest.mark.parametrize(("kind", "node_port"), [("LoadBalancer", {}), ("NodePort", {"nodePort": 30009})])
def test_a_gateway_can_take_tunnels(kind: str, node_port: dict[str, int]) -> None:
    found = rendered(gateway={"tunnels": "[2001:db8::1]:30009", "serviceType": kind})
    assert found["Service", "meshd-gateway"]["spec"]["ports"][-1] == {"name": "tcp-tunnels", "port": 30009, **node_port}
    assert "--tunnels=[2001:db8::1]:30009" in pod_of(found, "meshd-gateway")["containers"][0]["args"]


def test_a_gateway_can_be_left_out() -> None:
    assert ("Deployment", "meshd-gateway") not in rendered(gateway={"enabled": False})


def test_a_cluster_has_a_name_and_a_gateway_into_its_network() -> None:
    found = rendered(cluster="west", network="west-net")
    (control,) = pod_of(found, "meshd-control")["containers"]
    assert "--cluster=west" in control["args"]
    labels = found["Deployment", "meshd-eastwest"]["spec"]["template"]["metadata"]["labels"]
    assert labels["topology.istio.io/network"] == "west-net"
    assert found["Service", "meshd-eastwest"]["metadata"]["labels"] == {"topology.istio.io/network": "west-net"}
    assert found["Gateway", "meshd-eastwest"]["spec"]["selector"].items() <= labels.items()


def test_the_gateway_into_a_network_announces_instance_routing() -> None:
    pod = rendered(network="west")["Deployment", "meshd-eastwest"]["spec"]["template"]
    assert pod["metadata"]["labels"]["meshd.dev/instance-routing"] == "true"


def test_the_gateway_into_a_network_survives_a_rollback_and_any_name() -> None:
    found = rendered(cluster="west", network="1")
    assert found["Service", "meshd-eastwest"]["metadata"]["labels"] == {"topology.istio.io/network": "1"}
    assert found["Gateway", "meshd-eastwest"]["metadata"]["annotations"] == {"helm.sh/resource-policy": "keep"}


def test_a_control_plane_can_look_after_another_cluster() -> None:
    assert ("Service", "meshd-control-outside") in rendered(control={"exposed": True})
    found = rendered(cluster="west", network="west-net", remote="192.0.2.1")
    assert ("Deployment", "meshd-control") not in found
    assert ("ValidatingWebhookConfiguration", "meshd") not in found
    assert found["EndpointSlice", "meshd-control"]["endpoints"] == [{"addresses": ["192.0.2.1"]}]
    webhook = found["MutatingWebhookConfiguration", "meshd-remote"]["webhooks"][0]
    assert webhook["clientConfig"]["service"]["path"] == "/inject/cluster/west/net/west-net/capture/node"
    assert ("DaemonSet", "meshd-node") in found


def test_helm_finds_no_mistake() -> None:
    done = run_command([chart.HELM, "lint", "--strict", chart.CHART])
    assert done.returncode == 0, done.stdout


def control_flags(found) -> dict[str, str]:
    (control,) = pod_of(found, "meshd-control")["containers"]
    return dict(each.partition("=")[::2] for each in control["args"])


@pytest.mark.parametrize(("value", "way"), [("", "node"), ("node", "node"), ("init", "init")])
def test_the_control_plane_relies_on_the_nodes_only_with_their_daemon_set(value, way) -> None:
    found = rendered(capture=value)
    assert control_flags(found)["--capture"] == way
    assert (("DaemonSet", "meshd-node") in found) == (way == "node")


def memory_requests(found) -> dict[str, str]:
    pods = {"gateway": ("Deployment", "meshd-gateway"), "control plane": ("Deployment", "meshd-control")}
    pods["node agent"] = ("DaemonSet", "meshd-node")
    resources = {
        name: found[key]["spec"]["template"]["spec"]["containers"][0]["resources"] for name, key in pods.items()
    }
    resources["sidecar"] = parse_resources(control_flags(found)["--proxy-resources"])
    return {name: each["requests"]["memory"] for name, each in resources.items()}


def test_the_memory_requests_are_those_of_the_sizing_table() -> None:
    table = (DOCS / "reference/performance.md").read_text().partition("## Sizing")[2].partition("\n## ")[0]
    sizes = re.findall(r"^\| (?!each )([a-z ]+) \| (\d+) MB", table, re.MULTILINE)
    assert memory_requests(rendered()) == {name: f"{size}Mi" for name, size in sizes}


def test_a_default_request_follows_a_lower_limit() -> None:
    limits = {"sidecar": "80Mi", "control": "200Mi", "node": "50Mi"}
    found = rendered(**{name: {"resources": {"limits": {"memory": limit}}} for name, limit in limits.items()})
    assert memory_requests(found) == {
        "sidecar": "80Mi",
        "gateway": "80Mi",
        "control plane": "200Mi",
        "node agent": "50Mi",
    }
    found = rendered(sidecar={"resources": {"limits": {"memory": "100Mi"}}})
    assert [memory_requests(found)[name] for name in ("sidecar", "gateway")] == ["96Mi", "100Mi"]


def test_sidecars_get_the_resources_of_the_values() -> None:
    assert parse_resources(control_flags(rendered())["--proxy-resources"]) == DEFAULT_RESOURCES
    found = rendered(sidecar={"resources": {"limits": {"cpu": None, "memory": "2Gi"}}})
    assert parse_resources(control_flags(found)["--proxy-resources"]) == {
        **DEFAULT_RESOURCES,
        "limits": {"memory": "2Gi"},
    }


@pytest.mark.parametrize(("value", "field"), [(1, None), (0, 0), (3, 3)])
def test_the_chart_owns_the_number_of_gateways_only_if_it_is_not_the_default(value, field) -> None:
    assert rendered(gateway={"replicas": value})["Deployment", "meshd-gateway"]["spec"].get("replicas") == field


def test_argo_cd_gets_definitions_that_it_never_deletes() -> None:
    definition = rendered(definitions=True)["CustomResourceDefinition", "virtualservices.networking.istio.io"]
    assert definition["metadata"]["annotations"] == {"argocd.argoproj.io/sync-options": "Delete=false,Prune=false"}


def test_permissions_to_start_proxies_can_be_left_out() -> None:
    def deployment_verbs(**values: Any) -> set[str]:
        rules = rendered(control=values)["ClusterRole", "meshd-control"]["rules"]
        return {verb for each in rules if "deployments" in each.get("resources", ()) for verb in each["verbs"]}

    assert "create" in deployment_verbs()
    assert deployment_verbs(deployGateways=False) == {"get", "list", "watch"}, "a Rollout only reads its Deployment"
    without = rendered(control={"deployGateways": False})["Deployment", "meshd-control"]
    assert "--no-deploy-gateways" in without["spec"]["template"]["spec"]["containers"][0]["args"]


def _selects(selector: Any, labels: dict[str, str]) -> bool:
    return all(
        (each["key"] in labels and labels[each["key"]] in each.get("values", [labels[each["key"]]]))
        == (each["operator"] == "In")
        for each in selector["matchExpressions"]
    )


def test_pods_in_ambient_mode_get_sidecars_with_the_setting() -> None:
    ambient, none = {"istio.io/dataplane-mode": "ambient"}, {"istio.io/dataplane-mode": "none"}
    cases: list[tuple[dict[str, str], dict[str, str], int]] = [
        (ambient, {}, 1),
        (ambient, ambient, 1),
        ({}, ambient, 1),
        (ambient | {"istio-injection": "disabled"}, {}, 1),
        (ambient, none, 0),
        (ambient, {"sidecar.istio.io/inject": "false"}, 1),
        (ambient | {"istio.io/rev": "other"}, {}, 1),
        (ambient, {"istio.io/rev": "other"}, 1),
        (ambient, {"meshd.dev/proxy": "gateway"}, 0),
        (ambient | {"kubernetes.io/metadata.name": "meshd-system"}, {}, 0),
        ({}, {}, 0),
    ]
    for setting in (True, False):
        found = rendered(ambientOnSidecars=setting)
        webhooks = found["MutatingWebhookConfiguration", "meshd"]["webhooks"]
        for namespace, pod, count in cases:
            calls = [
                _selects(w["namespaceSelector"], namespace) and _selects(w["objectSelector"], pod) for w in webhooks
            ]
            assert sum(calls) == count * setting, (namespace, pod)
        flags = pod_of(found, "meshd-control")["containers"][0]["args"]
        assert ("--ambient-on-sidecars" in flags) is setting


def test_the_class_of_ingress_nginx_becomes_a_flag() -> None:
    for name, expected in (("", []), ("nginx", ["--ingress-nginx-class=nginx"])):
        control = rendered(ingressNginxClass=name)["Deployment", "meshd-control"]
        flags = control["spec"]["template"]["spec"]["containers"][0]["args"]
        assert [each for each in flags if "nginx" in each] == expected


def test_the_values_choose_envoy_and_its_image() -> None:
    found = rendered(envoyImage="example.com/envoy:1", gateway={"envoy": True})
    assert control_flags(found)["--envoy-image"] == "example.com/envoy:1"
    assert pod_of(found, "meshd-gateway")["initContainers"][0]["image"] == "example.com/envoy:1"


def test_each_pair_has_a_budget_a_priority_and_prefers_different_places() -> None:
    found = rendered(network="n", ingressNginxInternalClass="internal")
    for name in (*PAIRS, "meshd-eastwest", "meshd-internal-gateway"):
        pod, selector = pod_of(found, name), {"matchLabels": {"app": name}}
        budget = found["PodDisruptionBudget", name]["spec"]
        assert (budget["maxUnavailable"], budget["selector"]) == (1, selector)
        assert ("PriorityClass", pod["priorityClassName"]) in found
        (nodes,) = pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
        (zones,) = pod["topologySpreadConstraints"]
        assert nodes["podAffinityTerm"]["labelSelector"] == zones["labelSelector"] == selector
        assert zones["whenUnsatisfiable"] == "ScheduleAnyway"
    internal = found["Service", "meshd-internal-gateway"]["spec"]
    assert (internal["type"], internal["selector"]["istio"]) == ("ClusterIP", "ingressgateway-internal")


def test_the_values_of_operators_reach_their_objects() -> None:
    affinity = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}}
    fields = {"nodeSelector": {"pool": "a"}, "tolerations": [{"key": "a"}], "priorityClassName": "own"}
    fields |= {"topologySpreadConstraints": [{"topologyKey": "rack"}]}
    own = fields | {"affinity": affinity, "podLabels": {"id": 12345678}, "podAnnotations": {"note": 'a: "b"\nc'}}
    own |= {"autoscaling": {"enabled": True, "maxReplicas": 9}, "podDisruptionBudget": {"minAvailable": "50%"}}
    common = {"commonLabels": {"team": "mesh"}, "commonAnnotations": {"owner": "mesh"}}
    node = {name: own[name] for name in ("nodeSelector", "tolerations", "affinity", "priorityClassName")}
    found = rendered(control=own, gateway=own, node=node, priorityClass={"create": False}, network="n", **common)
    for name in PAIRS:
        deployment, pod = found["Deployment", name]["spec"], pod_of(found, name)
        assert pod.items() >= fields.items()
        assert set(pod["affinity"]) == {"nodeAffinity", "podAntiAffinity"}
        metadata = deployment["template"]["metadata"]
        assert metadata["labels"].items() >= {"id": "12345678", "team": "mesh"}.items()
        assert metadata["annotations"].items() >= own["podAnnotations"].items()
        assert "replicas" not in deployment
        assert found["HorizontalPodAutoscaler", name]["spec"]["maxReplicas"] == 9
        assert found["PodDisruptionBudget", name]["spec"].keys() & {"minAvailable", "maxUnavailable"} == {
            "minAvailable"
        }
    assert ("PriorityClass", "meshd") not in found
    node["nodeSelector"] = {"kubernetes.io/os": "linux", "pool": "a"}
    assert found["DaemonSet", "meshd-node"]["spec"]["template"]["spec"].items() >= node.items()
    for each in found.values():
        assert (each["metadata"]["labels"]["team"], each["metadata"]["annotations"]["owner"]) == ("mesh", "mesh")


def test_prometheus_gets_monitors_and_the_alert_rules() -> None:
    text = (ROOT / "meshd" / "cli" / "prometheus" / "alerts.yaml").read_text(encoding="utf-8")
    copy = (chart.CHART / "files" / "alerts.yaml").read_text(encoding="utf-8")
    assert copy == text, "cp meshd/cli/prometheus/alerts.yaml deploy/chart/files"
    values = {"podMonitors": True, "alertRules": True, "disabledAlerts": ["SlowRequests"], "labels": {"release": "p"}}
    found = rendered(monitoring=values)
    rules = [each for each in yaml.safe_load(text)["groups"][0]["rules"] if each.get("alert") != "SlowRequests"]
    assert found["PrometheusRule", "meshd"]["spec"]["groups"][0]["rules"] == rules
    for monitor, name in (("meshd", "meshd-gateway"), ("meshd-control", "meshd-control")):
        assert found["PodMonitor", monitor]["metadata"]["labels"] == {"release": "p"}
        (endpoint,) = found["PodMonitor", monitor]["spec"]["podMetricsEndpoints"]
        assert endpoint["port"] in [each.get("name") for each in pod_of(found, name)["containers"][0]["ports"]]


def test_the_schema_names_each_misspelt_value(capfd) -> None:
    def misspelt(values, path=""):
        """Each map of the defaults with one more key, except maps with free keys."""
        free = {"podLabels", "requests", "limits"}
        inner = {
            k: misspelt(v, f"{path}{k}_") for k, v in values.items() if isinstance(v, dict) and v and k not in free
        }
        names.append(f"{path}typo")
        return inner | {f"{path}typo": 1}

    names: list[str] = []
    with pytest.raises(subprocess.CalledProcessError):
        chart.render(misspelt(yaml.safe_load((chart.CHART / "values.yaml").read_text(encoding="utf-8"))))
    message = capfd.readouterr().err
    assert [name for name in names if name not in message] == []


@pytest.mark.parametrize(
    "commit",
    [
        "1ad51230",
        "3e94db04",
        "7f30aa0e",
        "93d002fe",
        "1cb6eff8e",
        "156a8cc04",
        "a4ffd6485",
        "0f1f5837c",
        "3a17b2807",
        "10d0978b0",
        "7263e8592",
        "2952e8162",
        "45fcb2493",
    ],
)
def test_the_values_of_earlier_releases_work_without_newer_defaults(commit, tmp_path, monkeypatch) -> None:
    """`helm upgrade --reuse-values` renders the chart in this way."""
    unpack(commit, tmp_path, "deploy/chart/values.yaml")
    monkeypatch.setattr(chart, "CHART", shutil.copytree(chart.CHART, tmp_path / "chart"))
    shutil.copy(tmp_path / "unpacked/deploy/chart/values.yaml", chart.CHART)
    found = rendered(network="n")
    resources = pod_of(found, "meshd-gateway")["containers"][0]["resources"]
    # The values of most releases have their own memory request.
    assert resources in (GATEWAY_RESOURCES, {**GATEWAY_RESOURCES, "requests": {"cpu": "100m", "memory": "64Mi"}})
    assert {("PodDisruptionBudget", "meshd-control"), ("PriorityClass", "meshd")} <= found.keys()


@pytest.mark.parametrize(
    "values",
    [
        {},
        {"envoy": True, "podLabels": {"version": "v2"}, "resources": {"requests": {"cpu": 4, "memory": "900M"}}},
        {"resources": {"limits": {"cpu": "50m", "memory": "0.5Gi"}}},
    ],
)
def test_the_gateway_is_what_the_injection_would_make(values) -> None:
    template = rendered(gateway=values)["Deployment", "meshd-gateway"]["spec"]["template"]
    labels = {name: value for name, value in template["metadata"]["labels"].items() if "canonical" not in name}
    del labels["meshd.dev/proxy"]
    annotations = {"inject.istio.io/templates": "gateway", "meshd.dev/envoy": str("envoy" in values).lower()}
    resources = {kind: {k: str(v) for k, v in each.items()} for kind, each in values.get("resources", {}).items()}
    spec = {"containers": [{"name": "istio-proxy", "resources": resources}]}
    sidecar = Sidecar(
        f"meshd:{__version__.partition('.dev')[0]}", "https://meshd-control.meshd-system.svc:15012", "pin"
    )
    injected = inject(
        {"metadata": {"labels": labels, "annotations": annotations}, "spec": spec}, sidecar, "meshd-gateway"
    )

    assert template["metadata"]["labels"] == injected["metadata"]["labels"]
    assert template["spec"]["volumes"] == injected["spec"]["volumes"]
    for kind, fields in (("initContainers", ["command"]), ("containers", ["ports", "resources", "readinessProbe"])):
        for own, other in zip(template["spec"].get(kind, ()), injected["spec"].get(kind, ()), strict=True):
            for field in ("name", "image", "volumeMounts", *fields):
                assert own[field] == other[field]
    own, other = template["spec"]["containers"][0], injected["spec"]["containers"][0]
    assert [each for each in other["env"] if each not in own["env"]] == []
    annotation = {"fieldRef": {"fieldPath": "metadata.annotations['proxy.istio.io/config']"}}
    assert {"name": "MESHD_GATEWAY_PROXY_CONFIG", "valueFrom": annotation} in own["env"]
    flags = {f"{flag}={value}" for flag, value in zip(other["args"][1::2], other["args"][2::2], strict=True)}
    assert flags ^ set(own["args"][1:]) == {
        *("--ca-hash=pin", "--log-level=info", "--limit=drain-grace=5s", "--limit=drain-grace=$(DRAIN_GRACE)")
    }


def test_no_webhook_can_stop_the_pods_of_the_system_or_a_gateway() -> None:
    found = rendered(ambientOnSidecars=True)
    gateway = found["Deployment", "meshd-gateway"]["spec"]["template"]["metadata"]["labels"]
    for webhook in found["MutatingWebhookConfiguration", "meshd"]["webhooks"]:
        assert not _selects(webhook["objectSelector"], gateway)
        for labels in ({}, {"istio-injection": "enabled"}, {"istio.io/rev": "default"}):
            for system in ({"kubernetes.io/metadata.name": "kube-system"}, {"kubernetes.azure.com/managedby": "aks"}):
                assert not _selects(webhook["namespaceSelector"], labels | system)


def test_the_network_policy_of_the_manual_lets_a_sidecar_find_and_reach_the_control_plane() -> None:
    (text,) = blocks("platforms", "Firewall and NetworkPolicy", "yaml")
    allowed = {
        (
            peer["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"],
            port["port"],
            port.get("protocol", "TCP"),
        )
        for rule in yaml.safe_load(text)["spec"]["egress"]
        for peer in rule["to"]
        for port in rule["ports"]
    }
    assert allowed == {("kube-system", 53, "UDP"), ("kube-system", 53, "TCP"), (chart.NAMESPACE, 15012, "TCP")}


def test_the_values_for_istio_give_its_names_in_its_namespace(monkeypatch, capfd) -> None:
    values = yaml.safe_load((chart.CHART / "values-istio.yaml").read_text(encoding="utf-8"))
    with pytest.raises(subprocess.CalledProcessError):
        rendered(**values)
    assert "--namespace istio-system" in capfd.readouterr().err
    monkeypatch.setattr(chart, "NAMESPACE", "istio-system")
    found = rendered(**values | {"meshConfig": {"trustDomain": "old"}})
    assert found["ConfigMap", "istio"]["data"] == {"mesh": "trustDomain: old\n"}
    assert CHART_ANNOTATION in found["ConfigMap", "istio"]["metadata"]["annotations"]
    assert pod_of(found, "meshd-control").get("terminationGracePeriodSeconds", 30) < CHART_REMOVAL_DELAY
    flags = set(pod_of(found, "meshd-control")["containers"][0]["args"])
    assert {"--trust-domain=old", "--ca-dir-optional", "--secret-rbac"} <= flags
    assert "subjectaccessreviews" in str(found["ClusterRole", "meshd-control"])
    for name in ("istio-ingressgateway", "istio-egressgateway"):
        assert pod_of(found, name)["serviceAccountName"] == f"{name}-service-account"
        assert f"--secret-reader=istio-system/{name}-service-account" in flags
        assert {"name": "http2", "port": 80, "targetPort": 8080} in found["Service", name]["spec"]["ports"]
        assert name in str(found["Role", "meshd-control"])


def test_a_gateway_with_another_name_still_replaces_that_of_istio() -> None:
    labels = rendered(gateway={"name": "edge"})["Deployment", "edge"]["spec"]["template"]["metadata"]["labels"]
    assert (labels["app"], labels["meshd.dev/replaces"]) == ("edge", "istio-ingressgateway")


@pytest.mark.parametrize(
    ("image", "warns"),
    [(f"registry:5000/meshd:{__version__}", False), ("meshd:0.7.0", True), ("registry:5000/meshd:main", False)],
)
def test_the_notes_warn_about_the_image_of_another_release(image, warns) -> None:
    result = run_command([chart.HELM, "install", "meshd", chart.CHART, "--dry-run=client", f"--set=image={image}"])
    assert result.returncode == 0, result.stderr
    assert ("--reuse-values" in result.stdout.partition("\nNOTES:\n")[2]) is warns


def test_only_the_gateways_and_the_named_accounts_get_keys_without_a_role() -> None:
    found = rendered(extraGateways={"partners": {}}, network="n", control={"secretReaders": ["shop/edge"]})
    flags = pod_of(found, "meshd-control")["containers"][0]["args"]
    readers = {flag.partition("=")[2] for flag in flags if flag.startswith("--secret-reader=")}
    assert "--secret-rbac" in flags
    assert readers == {
        "shop/edge",
        *(f"meshd-system/{name}" for name in ("meshd-gateway", "meshd-eastwest", "partners")),
    }

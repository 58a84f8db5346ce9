"""What Helm renders from the chart. ``tests/kubernetes`` installs it on a real node."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from meshd import __version__
from meshd.control.kubernetes.injection.resources import DEFAULT, parse_resources
from tools import chart

PLAIN = Path(__file__).parents[2] / "deploy" / "meshd.yaml"

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not chart.HELM, reason="needs helm")]


def rendered(**values: Any) -> dict[tuple[str, str], Any]:
    documents = (each for each in yaml.load_all(chart.render(values), yaml.CSafeLoader) if each)
    return {(each["kind"], each["metadata"]["name"]): each for each in documents}


def test_the_plain_manifests_are_those_of_the_chart(capsys: pytest.CaptureFixture[str]) -> None:
    chart.main()
    assert capsys.readouterr().out == PLAIN.read_text(encoding="utf-8"), "python -m tools.chart > deploy/meshd.yaml"


def test_a_ca_of_ones_own_needs_no_volume() -> None:
    found = rendered(control={"caSecret": "cacerts"})
    assert ("PersistentVolumeClaim", "meshd-control") not in found
    pod = found["Deployment", "meshd-control"]["spec"]["template"]["spec"]
    assert "--ca-dir=/etc/cacerts" in pod["containers"][0]["args"]
    assert [each["name"] for each in pod["volumes"]] == ["tmp", "state", "cacerts"]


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
    gateway = found["Deployment", "meshd-gateway"]["spec"]["template"]["spec"]["containers"][0]
    assert (gateway["resources"], gateway["env"]) == (limits, settings)


def test_the_control_plane_gets_its_environment_variables() -> None:
    secret = {"secretKeyRef": {"name": "consul", "key": "token"}}
    settings = [{"name": "MESHD_CONTROL_CERTIFICATE_TTL", "value": "14d"}, {"name": "TOKEN", "valueFrom": secret}]
    found = rendered(control={"env": settings})["Deployment", "meshd-control"]["spec"]["template"]["spec"]
    own = [{"name": "HOME", "value": "/var/lib/meshd"}, {"name": "MESHD_RUNTIME_DIR", "value": "/tmp/meshd"}]
    assert found["containers"][0]["env"] == [*own, *settings]


@pytest.mark.parametrize("ca_secret", ["", "cacerts"])
def test_the_control_plane_gets_more_volumes(ca_secret: str) -> None:
    def pod(**control: Any) -> Any:
        found = rendered(control={"caSecret": ca_secret, **control})
        return found["Deployment", "meshd-control"]["spec"]["template"]["spec"]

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
    assert pod["metadata"]["labels"] == {"app": "meshd-gateway", "sidecar.istio.io/inject": "true", **expected}


def test_a_gateway_can_be_left_out() -> None:
    assert ("Deployment", "meshd-gateway") not in rendered(gateway={"enabled": False})


def test_a_cluster_has_a_name_and_a_gateway_into_its_network() -> None:
    found = rendered(cluster="west", network="west-net")
    (control,) = found["Deployment", "meshd-control"]["spec"]["template"]["spec"]["containers"]
    assert "--cluster=west" in control["args"]
    labels = found["Deployment", "meshd-eastwest"]["spec"]["template"]["metadata"]["labels"]
    assert labels["topology.istio.io/network"] == "west-net"
    assert found["Service", "meshd-eastwest"]["metadata"]["labels"] == {"topology.istio.io/network": "west-net"}
    assert found["Gateway", "meshd-eastwest"]["spec"]["selector"].items() <= labels.items()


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
    done = subprocess.run([chart.HELM, "lint", "--strict", chart.CHART], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def control_flags(found) -> dict[str, str]:
    (control,) = found["Deployment", "meshd-control"]["spec"]["template"]["spec"]["containers"]
    return dict(each.partition("=")[::2] for each in control["args"])


@pytest.mark.parametrize(("value", "way"), [("", "node"), ("node", "node"), ("init", "init")])
def test_the_control_plane_relies_on_the_nodes_only_with_their_daemon_set(value, way) -> None:
    found = rendered(capture=value)
    assert control_flags(found)["--capture"] == way
    assert (("DaemonSet", "meshd-node") in found) == (way == "node")


def test_sidecars_get_the_resources_of_the_values() -> None:
    assert parse_resources(control_flags(rendered())["--proxy-resources"]) == DEFAULT
    found = rendered(sidecar={"resources": {"limits": {"cpu": None, "memory": "2Gi"}}})
    assert parse_resources(control_flags(found)["--proxy-resources"]) == {**DEFAULT, "limits": {"memory": "2Gi"}}


@pytest.mark.parametrize(("value", "field"), [(1, None), (0, 0), (3, 3)])
def test_the_chart_owns_the_number_of_gateways_only_if_it_is_not_the_default(value, field) -> None:
    assert rendered(gateway={"replicas": value})["Deployment", "meshd-gateway"]["spec"].get("replicas") == field


def test_argo_cd_gets_definitions_that_it_never_deletes() -> None:
    definition = rendered(definitions=True)["CustomResourceDefinition", "virtualservices.networking.istio.io"]
    assert definition["metadata"]["annotations"] == {"argocd.argoproj.io/sync-options": "Delete=false,Prune=false"}


def test_the_charts_version_is_the_programs() -> None:
    said = yaml.safe_load((chart.CHART / "Chart.yaml").read_text(encoding="utf-8"))
    assert __version__.startswith(said["appVersion"])


def test_permissions_to_start_proxies_can_be_left_out() -> None:
    def rules(**values: Any) -> str:
        return str(rendered(control=values)["ClusterRole", "meshd-control"]["rules"])

    assert "deployments" in rules()
    assert "deployments" not in rules(deployGateways=False)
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
        (ambient, {"sidecar.istio.io/inject": "false"}, 0),
        (ambient | {"istio.io/rev": "other"}, {}, 0),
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
        flags = found["Deployment", "meshd-control"]["spec"]["template"]["spec"]["containers"][0]["args"]
        assert ("--ambient-on-sidecars" in flags) is setting


def test_the_class_of_ingress_nginx_becomes_a_flag() -> None:
    for name, expected in (("", []), ("nginx", ["--ingress-nginx-class=nginx"])):
        control = rendered(ingressNginxClass=name)["Deployment", "meshd-control"]
        flags = control["spec"]["template"]["spec"]["containers"][0]["args"]
        assert [each for each in flags if "nginx" in each] == expected


def test_the_values_choose_envoy_and_its_image() -> None:
    found = rendered(envoyImage="example.com/envoy:1", gateway={"envoy": True})
    assert control_flags(found)["--envoy-image"] == "example.com/envoy:1"
    assert found["Deployment", "meshd-gateway"]["spec"]["template"]["metadata"]["annotations"]["meshd.dev/envoy"]

"""IstioOperators as values of the chart. ``tests/project/test_chart.py`` renders such values."""

from __future__ import annotations

import json
import re

import pytest

from meshd.config.model.replacement import replaced_namespace, selects_labels
from meshd.errors import ConfigError
from meshd.features.mixer.migration.converter import Text
from meshd.features.mixer.migration.operator.gateways import SERVICE_FIELDS
from meshd.features.mixer.migration.operator.values import convert_to_values
from tools.chart import CHART


def convert(*specs, beside_istio=False):
    """The values, and the effect for each reported field."""
    texts = [Text(f"{index}.yaml", f"kind: IstioOperator\nspec: {spec}\n") for index, spec in enumerate(specs)]
    conversion = convert_to_values(texts, beside_istio=beside_istio)
    return conversion.documents[0], {note.resource: note.effect for note in conversion.notes}


def ingress(*gateways):
    return "{components: {ingressGateways: [" + ", ".join(gateways) + "]}}"


@pytest.mark.parametrize(
    ("profile", "ports", "has_egress"),
    [("default", [15021, 80, 443], False), ("demo", [15021, 80, 443, 31400, 15443], True), ("minimal", [], False)],
)
def test_the_profile_decides_about_gateways(profile, ports, has_egress):
    values, _ = convert(f"{{profile: {profile}}}")
    assert [port["port"] for port in values["gateway"].get("ports", ())] == ports
    assert (values["gateway"]["enabled"], values["egressGateway"]["enabled"]) == (bool(ports), has_egress)


def test_ambient_policies_stay_in_force():
    assert convert("{profile: ambient}")[0]["ambientOnSidecars"]


@pytest.mark.parametrize(
    ("resources", "omitted"),
    [
        ("null", ["resources"]),
        ("{limits: null, requests: null}", ["resources.limits", "resources.requests"]),
        ("{limits: {cpu: null, memory: 2Gi}}", ["resources.limits.cpu"]),
        ("{limits: {memory: 2Gi}}", []),
    ],
)
def test_a_removed_limit_that_the_chart_keeps_is_named(resources, omitted):
    values, effects = convert(ingress(f"{{name: istio-ingressgateway, k8s: {{resources: {resources}}}}}"))
    assert values["gateway"]["resources"]["limits"]["cpu"] == "2"
    assert sorted(name.partition(".k8s.")[2] for name in effects) == omitted


def test_only_sidecars_get_a_null_as_their_limit():
    component = "{resources: {limits: {cpu: null}}}"
    values, effects = convert(f"{{values: {{pilot: {component}, global: {{proxy: {component}}}}}}}")
    assert values["sidecar"]["resources"] == {"limits": {"cpu": None}}
    assert "resources" not in values.get("control", {})
    assert not effects


def sidecar(resources):
    return "{values: {global: {proxy: {resources: " + resources + "}}}}"


@pytest.mark.parametrize("earlier", ["{profile: demo}", sidecar("{requests: {cpu: 1}}")])
def test_a_null_removes_an_earlier_quantity(earlier):
    specs = [earlier, sidecar("{requests: {cpu: null}}"), sidecar("{limits: {cpu: 5m}}")]
    assert convert(*specs)[0]["sidecar"]["resources"]["requests"]["cpu"] is None
    assert convert(*specs, sidecar("{requests: {cpu: 1m}}"))[0]["sidecar"]["resources"]["requests"]["cpu"] == "1m"


def test_only_a_null_that_counts_is_named():
    removed, four = "{resources: {limits: {cpu: null}}}", ingress("{k8s: {resources: {limits: {cpu: 4}}}}")
    helm = "{values: {gateways: {istio-ingressgateway: " + removed + "}}}"
    assert "lost" not in convert(helm, four)[1].values()
    assert "lost" not in convert(*[ingress("{k8s: {resources: null}}")] * 2, ingress("{enabled: true}"))[1].values()
    assert (
        "lost" in convert(four, ingress("{k8s: " + removed + "}"), "{components: {ingressGateways: null}}")[1].values()
    )


@pytest.mark.parametrize("resources", ["null", "{limits: null}", "{limits: {cpu: null}}"])
def test_a_later_null_removes_a_limit_of_the_control_plane(resources):
    values, _ = convert(*("{values: {pilot: {resources: " + each + "}}}" for each in ("{limits: {cpu: 1}}", resources)))
    assert "resources" not in values.get("control", {})


@pytest.mark.parametrize(
    ("resources", "cause"),
    [
        ("{requests: {cpu: 100m}, limits: {cpu: 0}}", "below the request of 100m"),
        ("{limits: {cpu: 5m}}", "below the profile's request of 10m"),
        ("{limits: {cpu: 1 core}}", "not a quantity"),
    ],
)
def test_resources_that_kubernetes_refuses_are_an_error(resources, cause):
    with pytest.raises(ConfigError, match=f"0.yaml:2.*limits.cpu.*{cause}"):
        convert(sidecar(resources), "{profile: demo}")


def test_each_omitted_field_is_named():
    ports = "[{port: 80, typo: 1}, {port: 443, protocol: UDP}]"
    values, effects = convert(
        "{tag: 1.2, values: {global: {future: {a: false, b: ''}}}}",
        ingress(f"{{k8s: {{service: {{ports: {ports}}}, overlays: [{{kind: Service}}]}}}}"),
    )
    assert values["gateway"]["ports"] == [{"port": 80}]
    assert effects == {
        "spec": "note",
        "spec.tag": "note",
        "spec.values.global.future.a": "lost",
        "spec.values.global.future.b": "lost",
        "spec.components.ingressGateways[0].k8s.overlays": "lost",
        "spec.components.ingressGateways[0].k8s.service.ports[0].typo": "lost",
        "spec.components.ingressGateways[0].k8s.service.ports[1]": "lost",
    }


@pytest.mark.parametrize(("kind", "service_type"), [("Service", "ClusterIP"), ("Deployment", "LoadBalancer")])
def test_a_lost_patch_does_not_expose_a_gateway(kind, service_type):
    values, effects = convert(ingress(f"{{k8s: {{overlays: [kind: {kind}]}}}}"))
    assert (values["gateway"]["serviceType"], list(effects.values())) == (service_type, ["lost"])


def test_the_fields_that_a_later_list_drops_are_named():
    base = ingress("{name: a}", "{name: b, k8s: {replicaCount: 1, serviceAnnotations: {internal: 'true'}}}")
    _, effects = convert(base, ingress("{name: b, k8s: {replicaCount: 3}}"))
    assert [path for path, effect in effects.items() if effect == "lost"] == [
        "spec.components.ingressGateways[0]",
        "spec.components.ingressGateways[1].k8s.serviceAnnotations",
    ]
    assert "lost" not in convert(base, base, "{profile: demo}")[1].values()


@pytest.mark.parametrize(("profile", "effects"), [("default", ["differs"]), ("minimal", ["note"])])
def test_a_gateway_that_only_helm_values_disable_is_reported(profile, effects):
    spec = f"{{profile: {profile}, values: {{gateways: {{istio-ingressgateway: {{enabled: false}}}}}}}}"
    assert list(convert(spec)[1].values()) == effects


def test_mesh_config_is_merged_from_all_places():
    values, effects = convert(
        "{meshConfig: {trustDomain: a.org}, values: {pilot: {traceSampling: 5}, "
        "meshConfig: {trustDomain: b.org, enableTracing: true}}}"
    )
    expected = {"trustDomain": "a.org", "enableTracing": True, "defaultConfig": {"tracing": {"sampling": 5}}}
    assert (values["meshConfig"], effects) == (expected, {})


def test_helm_values_apply_to_all_gateways_and_k8s_has_priority():
    helm = "{type: NodePort, loadBalancerSourceRanges: [10.0.0.0/8], resources: {limits: {cpu: 1, memory: 1Gi}}}"
    values, _ = convert(
        f"{{values: {{gateways: {{istio-ingressgateway: {helm}}}}}}}",
        ingress("{name: a}", "{name: b, k8s: {service: {type: ClusterIP}, resources: {limits: {cpu: 2}}}}"),
    )
    first, second = values["extraGateways"].values()
    assert (first["serviceType"], second["serviceType"]) == ("NodePort", "ClusterIP")
    assert first["serviceSpec"] == second["serviceSpec"] == {"loadBalancerSourceRanges": ["10.0.0.0/8"]}
    assert second["resources"]["limits"] == {"cpu": 2, "memory": "1Gi"}
    assert values["gateway"] == {"enabled": False}


def test_the_policies_of_a_gateway_select_its_replacement():
    values, effects = convert(ingress("{name: private, namespace: edge, label: {app: office, istio: internal}}"))
    labels = {**values["extraGateways"]["private"]["podLabels"], "app": "private"}
    assert selects_labels([("app", "office"), ("istio", "internal")], labels)
    assert not selects_labels([("istio", "ingressgateway")], labels)
    assert replaced_namespace("meshd-system", labels) == "edge"
    assert effects["spec.components.ingressGateways[0].namespace"] == "differs"


@pytest.mark.parametrize(
    ("k8s", "expected"),
    [
        ("{}", [True, 2, 5]),
        ("{replicaCount: 0}", []),
        ("{replicaCount: 7}", [True, 7, 7]),
        ("{hpaSpec: {maxReplicas: 1}}", [True, 1, 1]),
        (
            "{hpaSpec: {minReplicas: 3, metrics: [resource: {name: cpu, targetAverageUtilization: 60}]}}",
            [True, 3, 5, 60],
        ),
    ],
)
def test_gateways_autoscale(k8s, expected):
    values, effects = convert(ingress(f"{{k8s: {k8s}}}"))
    assert (list(values["gateway"].get("autoscaling", {}).values()), effects) == (expected, {})


def test_values_beside_istio_claim_nothing_that_istio_owns():
    service = "{loadBalancerIP: 10.0.0.1, loadBalancerSourceRanges: [10.0.0.0/8], ports: [{port: 80, nodePort: 30080}]}"
    specs = ("{meshConfig: {trustDomain: a.org}}", ingress(f"{{k8s: {{service: {service}}}}}"))
    values, effects = convert(*specs, beside_istio=True)
    assert "meshConfig" not in values
    assert (values["revision"], values["control"]) == ("meshd", {"caSecret": "cacerts", "trustDomain": "a.org"})
    assert values["gateway"]["ports"] == [{"port": 80}]
    assert values["gateway"]["serviceSpec"] == {"loadBalancerSourceRanges": ["10.0.0.0/8"]}
    assert {path.rpartition(".")[2] for path in effects} == {"spec", "meshConfig", "loadBalancerIP", "nodePort"}
    assert "meshConfig" in convert(*specs, "{revision: canary}", beside_istio=True)[0]


def test_an_operator_for_gateways_changes_no_other_values():
    assert list(convert("{profile: empty}", ingress("{name: partners}"))[0]) == ["extraGateways"]


@pytest.mark.parametrize(
    ("specs", "message"),
    [
        (["{meshConfig: {typo: 1}}"], "spec.meshConfig.typo: unknown field"),
        (["{profile: mine}"], "unknown profile"),
        (["{components: [pilot]}"], "spec.components: expected a map"),
        (["{meshConfig: {outboundTrafficPolicy: {mode: NONE}}}"], "spec.meshConfig.outboundTrafficPolicy.mode"),
        ([ingress("{name: a}", "{name: a, namespace: b}")], "use different names"),
        (["{}\nmetadata: {name: a}", "{}\nmetadata: {name: b}"], "a and b are separate installations"),
        (["{}", "{"], "1.yaml"),
        ([], "no IstioOperator"),
    ],
)
def test_invalid_input_gives_no_values(specs, message):
    with pytest.raises(ConfigError, match=re.escape(message)):
        convert(*specs)


def test_the_chart_knows_all_service_fields():
    schema = json.loads((CHART / "values.schema.json").read_text())
    assert schema["definitions"]["gateway"]["properties"]["serviceSpec"]["properties"].keys() == SERVICE_FIELDS.keys()

"""Which pods get a sidecar, and what they have then."""

from __future__ import annotations

import json
import math
from typing import Any

import attrs
import pytest

from meshd.app.proxy.probes import HEADERS, parse
from meshd.config.kinds.containers import DEFAULT_RESOURCES
from meshd.control.kubernetes.injection.pod import inject, injection_warnings
from meshd.control.kubernetes.injection.selection import PROXY, injection_skip_reason
from meshd.errors import ConfigError
from meshd.protocol.snapshot.root import Probe
from tests.control.kubernetes.pods import SIDECAR, pod, proxy_of, with_proxy


def owner(kind, name):
    return {"kind": kind, "name": name, "controller": True}


def value_after(container, flag):
    return container["args"][container["args"].index(flag) + 1]


def names(made: dict[str, Any], where: str) -> list[str]:
    return [each["name"] for each in made["spec"].get(where, ())]


@pytest.mark.parametrize(
    ("changed", "namespace", "words"),
    [
        ({}, "default", ""),
        ({"spec": {"hostNetwork": True}}, "default", "host network"),
        ({}, "kube-system", "belongs to Kubernetes"),
        ({"sidecar.istio.io/inject": "false"}, "default", "sidecar.istio.io/inject: false"),
        ({"sidecar.istio.io/inject": "true"}, "default", ""),
        ({"sidecar.istio.io/status": "{}"}, "default", ""),
    ],
)
def test_who_gets_one(changed: dict[str, Any], namespace: str, words: str) -> None:
    spec = changed.get("spec")
    annotations = {name: value for name, value in changed.items() if name != "spec"}
    reason = injection_skip_reason(pod(spec, **annotations), namespace)
    assert words in reason
    assert bool(words) == bool(reason)


def test_the_label_counts_more_than_the_annotation() -> None:
    content = pod(**{"sidecar.istio.io/inject": "false"})
    content["metadata"]["labels"]["sidecar.istio.io/inject"] = "true"
    content["metadata"]["namespace"] = "shop"
    assert injection_skip_reason(content, "kube-system") == ""


@pytest.mark.parametrize("containers", ["web", None, [{}, "web"]])
def test_what_is_no_pod(containers) -> None:
    with pytest.raises(ConfigError, match="the pod has no list of containers"):
        injection_skip_reason({"spec": {"containers": containers}})


def test_a_pod_gets_a_sidecar_before_its_application() -> None:
    made = inject(pod({"initContainers": [{"name": "migrate"}], "volumes": [{"name": "data"}]}), SIDECAR)
    assert names(made, "initContainers") == ["istio-init", PROXY, "migrate"]
    assert names(made, "containers") == ["web"]
    assert [each["name"] for each in made["spec"]["volumes"]] == ["data", "meshd-state", "meshd-token"]
    proxy = proxy_of(made)
    assert (proxy["image"], proxy["restartPolicy"]) == ("meshd:1", "Always")
    assert proxy["args"][:2] == ["sidecar", "--captured"]
    assert "app=web" in proxy["args"]
    labels = made["metadata"]["labels"]
    assert labels["security.istio.io/tlsMode"] == "istio"
    assert labels["service.istio.io/canonical-name"] == "web"
    assert injection_skip_reason(made) == "it already has a sidecar"


def test_telemetry_is_told_what_made_a_pod() -> None:
    content = pod()
    content["metadata"] |= {"generateName": "web-7d4b9c-", "labels": {"app": "web", "pod-template-hash": "7d4b9c"}}
    assert "service.istio.io/workload-name=web" in proxy_of(inject(content, SIDECAR))["args"]
    content["metadata"] |= {"generateName": "report-29373573-", "ownerReferences": [owner("Job", "report-29373573")]}
    assert "service.istio.io/workload-name=report" in proxy_of(inject(content, SIDECAR))["args"]


def test_older_clusters_have_it_as_a_container() -> None:
    made = inject(pod(**{"sidecar.istio.io/nativeSidecar": "false"}), SIDECAR)
    assert names(made, "initContainers") == ["istio-init"]
    assert names(made, "containers") == ["web", PROXY]
    proxy = proxy_of(made, "containers")
    assert "restartPolicy" not in proxy
    assert "drain-grace=5s" in proxy["args"]


def test_annotations_say_what_is_captured() -> None:
    def flags(**annotations: str) -> list[str]:
        made = inject(pod(**{f"traffic.sidecar.istio.io/{name}": each for name, each in annotations.items()}), SIDECAR)
        return [str(each) for each in made["spec"]["initContainers"][0]["args"][4:]]

    assert flags() == ["-i", "*", "-b", "*", "-d", "15020,15021,15090"]
    assert flags(excludeInboundPorts="22", excludeOutboundPorts="3306") == [
        *("-i", "*", "-b", "*", "-d", "15020,15021,15090,22", "-o", "3306")
    ]
    assert flags(includeInboundPorts="80", includeOutboundIPRanges="10.0.0.0/8") == [
        *("-i", "10.0.0.0/8", "-b", "80", "-d", "")
    ]
    assert names(inject(pod(**{"sidecar.istio.io/interceptionMode": "NONE"}), SIDECAR), "initContainers") == [PROXY]
    assert flags(excludeOutboundPorts=" 0, 25,", kubevirtInterfaces="k6t-eth0")[6:] == ["-o", "25", "-k", "k6t-eth0"]


@pytest.mark.parametrize(
    ("mesh", "own", "answers"),
    [
        ({}, "", False),
        ({"ISTIO_META_DNS_CAPTURE": "true"}, "", True),
        ({}, "proxyMetadata:\n  ISTIO_META_DNS_CAPTURE: 'true'\n", True),
        ({"ISTIO_META_DNS_CAPTURE": "true"}, '{"proxyMetadata": {"ISTIO_META_DNS_CAPTURE": "false"}}', False),
        ({}, "proxy_metadata: {ISTIO_META_DNS_CAPTURE: true}", True),
    ],
)
def test_who_answers_questions_for_names(mesh: dict[str, str], own: str, answers: bool) -> None:
    made = inject(pod(**{"proxy.istio.io/config": own}), attrs.evolve(SIDECAR, metadata=mesh))
    init, proxy = made["spec"]["initContainers"]
    assert [("--dns" in each["args"]) for each in (init, proxy)] == [answers, answers]


SCRAPE = {"prometheus.io/scrape": "true", "prometheus.io/port": "9102", "prometheus.io/path": "/own"}


@pytest.mark.parametrize(
    ("content", "application", "place"),
    [
        ({}, "", "15090/stats/prometheus"),
        (SCRAPE, "9102/own", "15021/stats/prometheus"),
        ({"prometheus.io/scrape": "true"}, "80/metrics", "15021/stats/prometheus"),
        (SCRAPE | {"prometheus.istio.io/merge-metrics": "false"}, "", "9102/own"),
        (SCRAPE | {"prometheus.io/scrape": "false"}, "", "9102/own"),
        ({"prometheus.istio.io/scrape-targets": "80:/a, 81"}, "80/a,81/metrics", "15021/stats/prometheus"),
        (SCRAPE | {"prometheus.istio.io/scrape-targets": "80:/a,web"}, "9102/own", "15021/stats/prometheus"),
        (SCRAPE | {"prometheus.io/port": "web"}, "", "web/own"),
    ],
)
def test_who_scrapes_a_pod_finds_its_metrics_and_the_sidecars(
    content: dict[str, str], application: str, place: str
) -> None:
    made = inject(pod(**content), SIDECAR)
    found = made["metadata"]["annotations"]
    assert f"{found['prometheus.io/port']}{found['prometheus.io/path']}" == place
    reported = {each["name"]: each.get("value") for each in proxy_of(made)["env"]}
    assert reported.get("MESHD_SIDECAR_APP_METRICS", "") == application
    apart = inject(pod(**content), attrs.evolve(SIDECAR, merges_metrics=False))["metadata"]["annotations"]
    assert not content or content.items() <= apart.items(), "as the mesh's enablePrometheusMerge wants it"


def test_probes_ask_the_sidecar_which_asks_the_application() -> None:
    probes = {
        "readinessProbe": {"httpGet": {"port": "http", "path": "/ready", "scheme": "HTTPS"}, "periodSeconds": 5},
        "livenessProbe": {"tcpSocket": {"port": 9090}, "timeoutSeconds": 3},
        "startupProbe": {"exec": {"command": ["true"]}},
        "lifecycle": {"preStop": {"httpGet": {"port": 8080, "path": "/bye"}}},
    }
    made = inject(pod(container=probes), SIDECAR)
    (web,) = made["spec"]["containers"]
    assert web["readinessProbe"] == {"periodSeconds": 5, "httpGet": {"path": "/app-health/web/readyz", "port": 15021}}
    assert web["livenessProbe"]["httpGet"]["path"] == "/app-health/web/livez"
    assert web["startupProbe"] == probes["startupProbe"]
    assert web["lifecycle"]["preStop"]["httpGet"]["path"] == "/app-health/web/prestopz"
    (reported,) = (each["value"] for each in proxy_of(made)["env"] if each["name"] == "MESHD_SIDECAR_APP_PROBES")
    assert dict(parse(reported).by_path) == {
        "/app-health/web/readyz": Probe("https", port=8080, path="/ready", headers=HEADERS),
        "/app-health/web/livez": Probe("tcp", port=9090, timeout=3),
        "/app-health/web/prestopz": Probe("http", port=8080, path="/bye", headers=HEADERS, timeout=math.inf),
    }
    left = inject(pod(container=probes, **{"sidecar.istio.io/rewriteAppHTTPProbers": "false"}), SIDECAR)
    assert left["spec"]["containers"][0]["livenessProbe"] == probes["livenessProbe"]


def test_the_author_of_a_pod_may_say_more_of_its_sidecar() -> None:
    own = {"env": [{"name": "HOME", "value": "/x"}], "resources": {"limits": {"cpu": 1}}}
    made = inject(with_proxy(own), SIDECAR)
    assert names(made, "containers") == ["web"]
    proxy = proxy_of(made)
    assert (proxy["image"], proxy["resources"]) == (
        "meshd:1",
        {**DEFAULT_RESOURCES, "limits": {"cpu": 1, "memory": "1Gi"}},
    )
    assert [each["value"] for each in proxy["env"] if each["name"] == "HOME"] == ["/x"]


def test_what_the_api_server_filled_in_nobody_has_said() -> None:
    content = pod(**{"inject.istio.io/templates": "gateway"})
    content["spec"]["containers"] = [{"name": PROXY, "image": "auto", "imagePullPolicy": "Always", "resources": {}}]
    proxy = proxy_of(inject(content, SIDECAR), "containers")
    assert "imagePullPolicy" not in proxy
    assert proxy["resources"]["requests"]["memory"]


def test_a_sidecar_gets_volumes_from_its_author() -> None:
    given = {"sidecar.istio.io/userVolume": '{"certs": {"secret": {"secretName": "client"}}}'}
    given["sidecar.istio.io/userVolumeMount"] = '{"certs": {"mountPath": "/etc/certs", "readOnly": true}}'
    made = inject(pod(**given), SIDECAR)
    assert made["spec"]["volumes"][-1] == {"name": "certs", "secret": {"secretName": "client"}}
    assert proxy_of(made)["volumeMounts"][-1] == {"name": "certs", "mountPath": "/etc/certs", "readOnly": True}
    for wrong, words in (("[1]", "expected a JSON object"), ("{", "is not JSON")):
        with pytest.raises(ConfigError, match=words):
            inject(pod(**{"sidecar.istio.io/userVolume": wrong}), SIDECAR)


@pytest.mark.parametrize(
    ("own", "expected"), [("", "meshd-state"), ("cache, tmp", "cache,tmp,meshd-state"), ("meshd-state", "meshd-state")]
)
def test_a_sidecar_does_not_keep_the_cluster_autoscaler_from_removing_a_node(own: str, expected: str) -> None:
    name = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
    made = inject(pod(**({name: own} if own else {})), SIDECAR)
    local = [each["name"] for each in made["spec"]["volumes"] if "emptyDir" in each]
    assert made["metadata"]["annotations"][name] == expected
    assert set(local) <= set(expected.split(","))


def test_a_gateway_is_its_proxy_alone() -> None:
    content = pod(**{"inject.istio.io/templates": "gateway"})
    with pytest.raises(ConfigError, match="needs a container with the name istio-proxy"):
        inject(content, SIDECAR)
    content["spec"]["containers"] = [{"name": PROXY, "image": "auto"}]
    made = inject(content, SIDECAR)
    proxy = proxy_of(made, "containers")
    assert proxy["args"][0] == "gateway"
    assert "initContainers" not in made["spec"]
    assert made["metadata"]["labels"]["meshd.dev/proxy"] == "gateway"
    assert "security.istio.io/tlsMode" not in made["metadata"]["labels"]


def test_nothing_that_was_given_is_changed() -> None:
    content = pod(container={"readinessProbe": {"httpGet": {"port": 8080}}})
    before = json.dumps(content)
    inject(content, SIDECAR)
    assert json.dumps(content) == before


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("{", "is not JSON"),
        ("[]", "expected a JSON object"),
        ('{"/ready": {}}', "expected a probe below /app-health/"),
        ('{"/app-health/a/readyz": {"exec": {}}}', "expected httpGet, tcpSocket or grpc"),
        ('{"/app-health/a/readyz": {"httpGet": {"port": "http"}}}', "'http' is not a port"),
    ],
)
def test_probes_that_cannot_be_meant(text: str, words: str) -> None:
    with pytest.raises(ConfigError, match=words):
        parse(text)


NODE = attrs.evolve(SIDECAR, capture="node")
CLASSIC = {"sidecar.istio.io/nativeSidecar": "false"}
MIGRATE = {"initContainers": [{"name": "migrate"}]}


def test_with_the_node_a_native_sidecar_waits_for_the_rules_and_needs_no_rights():
    made = inject(pod(MIGRATE, **{"traffic.sidecar.istio.io/excludeOutboundPorts": "25"}), NODE)
    assert names(made, "initContainers") == [PROXY, "migrate"]
    proxy = proxy_of(made)
    flag, _, flags = proxy["args"][-1].partition("=")
    assert (flag, json.loads(flags)[:2], json.loads(flags)[-2:]) == ("--node-capture", ["-u", "1337"], ["-o", "25"])
    assert proxy["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    assert proxy["securityContext"]["capabilities"] == {"drop": ["ALL"]}


@pytest.mark.parametrize(("sidecar", "last"), [(SIDECAR, "istio-init"), (NODE, "istio-validation")])
def test_without_a_native_sidecar_init_containers_run_before_the_capture(sidecar, last):
    assert names(inject(pod(MIGRATE, **CLASSIC), sidecar), "initContainers") == ["migrate", last]


def test_a_pod_can_choose_the_init_container():
    assert names(inject(pod(**{"meshd.dev/capture": "init"}), NODE), "initContainers") == ["istio-init", PROXY]


@pytest.mark.parametrize(
    "own",
    [
        {"args": ["sidecar", "--captured"]},
        {"args": ["proxy", "sidecar"], "command": ["pilot-agent"]},
        {"startupProbe": {"exec": {"command": ["true"]}}},
        {"startupProbe": None},
        {"restartPolicy": "Never"},
    ],
)
def test_no_own_container_lets_the_application_start_before_the_rules(own):
    proxy = proxy_of(inject(with_proxy(own), NODE))
    assert (proxy["args"][0], proxy["restartPolicy"], "command" in proxy) == ("sidecar", "Always", False)
    assert proxy["args"][-1].startswith("--node-capture=")
    assert proxy["startupProbe"]["httpGet"] == {"path": "/healthz/ready?wait=true", "port": 15021}
    assert "exec" not in proxy["startupProbe"]


def test_an_own_container_is_merged_field_by_field():
    own = {
        "securityContext": {"runAsUser": 1234},
        "readinessProbe": {"periodSeconds": 2},
        "env": [{"name": "POD_IP", "value": "192.0.2.1"}],
        "args": ["--workers", "2"],
        "lifecycle": {"preStop": {"sleep": {"seconds": 5}}},
    }
    init, proxy = inject(with_proxy(own), SIDECAR)["spec"]["initContainers"]
    assert (value_after(init, "-u"), proxy["securityContext"]["allowPrivilegeEscalation"]) == ("1234", False)
    assert (proxy["readinessProbe"]["periodSeconds"], proxy["readinessProbe"]["failureThreshold"]) == (2, 4)
    assert [each for each in proxy["env"] if each["name"] == "POD_IP"] == own["env"]
    assert (proxy["args"][0], value_after(proxy, "--workers"), proxy["lifecycle"]) == ("sidecar", "2", own["lifecycle"])


def test_the_connections_of_root_are_always_captured():
    init, proxy = inject(with_proxy({"securityContext": {"runAsUser": 0}}), SIDECAR)["spec"]["initContainers"]
    assert (value_after(init, "-u"), value_after(init, "-g")) == ("1337", "1337")
    assert proxy["securityContext"]["runAsNonRoot"] is False
    with pytest.raises(ConfigError, match="would bypass the mesh"):
        inject(with_proxy({"securityContext": {"runAsUser": 0, "runAsGroup": 0}}), SIDECAR)


@pytest.mark.parametrize(
    ("annotations", "requests", "limits"),
    [
        ({}, ("100m", "96Mi"), ("2", "1Gi")),
        ({"proxyCPU": "3", "proxyMemory": "2e9"}, ("3", "2e9"), ("3", "2e9")),
        ({"proxyCPULimit": "0.05", "proxyMemoryLimit": "60M"}, ("0.05", "60M"), ("0.05", "60M")),
        ({"proxyMemoryLimit": "1E"}, ("100m", "96Mi"), ("2", "1E")),
    ],
)
def test_no_request_is_above_its_limit(annotations, requests, limits):
    made = inject(pod(**{f"sidecar.istio.io/{name}": value for name, value in annotations.items()}), SIDECAR)
    for container in made["spec"]["initContainers"]:
        assert [tuple(container["resources"][kind].values()) for kind in ("requests", "limits")] == [requests, limits]


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("sidecar.istio.io/proxyCPU", "much", "not a quantity"),
        ("sidecar.istio.io/interceptionMode", "redirect", "not an interception mode"),
        ("traffic.sidecar.istio.io/excludeInboundPorts", "http", "not a port"),
        ("traffic.sidecar.istio.io/excludeOutboundIPRanges", "10.0.0.1", "not an address range"),
        ("traffic.sidecar.istio.io/excludeInterfaces", "a -j ACCEPT", "not the name of a network interface"),
        ("readiness.status.sidecar.istio.io/periodSeconds", "-1", "not a whole number"),
        ("proxy.istio.io/config", "proxyMetadata: [", "not YAML"),
        ("proxy.istio.io/config", "terminationDrainDuration: 30", "not a duration"),
        ("meshd.dev/capture", "cni", "use node or init"),
    ],
)
def test_a_value_with_which_the_pod_would_not_start_is_refused(name, value, words):
    with pytest.raises(ConfigError, match=words) as caught:
        inject(pod(**{name: value}), SIDECAR)
    assert caught.value.path == f"metadata.annotations[{name}]"


@pytest.mark.parametrize(
    ("level", "flag"), [("trace", "debug"), ("warn", "warning"), ("off", "error"), ("error,http:debug", "error")]
)
def test_each_log_level_of_envoy_has_one_of_meshd(level, flag):
    assert value_after(proxy_of(inject(pod(**{"sidecar.istio.io/logLevel": level}), SIDECAR)), "--log-level") == flag


@pytest.mark.parametrize("name", ["MINIMUM_DRAIN_DURATION", "EXIT_ON_ZERO_ACTIVE_CONNECTIONS"])
def test_the_warning_about_a_drain_variable_names_its_replacement(name):
    (warning,) = injection_warnings(pod(**{"proxy.istio.io/config": f"proxyMetadata: {{{name}: '1'}}"}))
    assert f"{name} has no effect: set terminationDrainDuration" in warning


def test_the_proxy_config_of_a_pod_has_its_effect():
    text = "terminationDrainDuration: 1m30s\nconcurrency: 2\nholdApplicationUntilProxyStarts: true\nproxyMetadata: {NO_PROXY: $(B)}"
    native = proxy_of(inject(pod(**{"proxy.istio.io/config": text}), SIDECAR))
    assert (value_after(native, "--drain-timeout"), value_after(native, "--workers")) == ("90s", "2")
    assert {"name": "NO_PROXY", "value": "$$(B)"} in native["env"]
    classic = inject(pod(**CLASSIC, **{"proxy.istio.io/config": text}), SIDECAR)
    assert names(classic, "containers") == [PROXY, "web"]
    assert "drain-grace=90s" in proxy_of(classic, "containers")["args"]
    assert "postStart" in proxy_of(classic, "containers")["lifecycle"]
    assert injection_warnings(pod(**{"proxy.istio.io/config": text})) == []


def test_a_hook_of_the_pod_replaces_the_injected_hook():
    own = {"lifecycle": {"postStart": {"sleep": {"seconds": 1}}}}
    given = with_proxy(own, **CLASSIC, **{"proxy.istio.io/config": "holdApplicationUntilProxyStarts: true"})
    # The API server refuses a hook with two handlers.
    assert proxy_of(inject(given, SIDECAR), "containers")["lifecycle"] == own["lifecycle"]


@pytest.mark.parametrize(
    ("made", "words"),
    [
        (pod(**{"proxy.istio.io/config": "gatewayTopology: {numTrustedProxies: 1}"}), "gatewayTopology has no effect"),
        (pod(**{"proxy.istio.io/config": "proxyMetadata: {SECRET_TTL: 1h}"}), "SECRET_TTL has no effect"),
        (
            pod(**{"sidecar.istio.io/interceptionMode": "TPROXY", "meshd.dev/envoy": "true"}),
            "REDIRECT instead of TPROXY",
        ),
        (pod(**{"sidecar.istio.io/statsInclusionPrefixes": "cluster"}), "no effect in meshd"),
        (pod(**{"sidecar.istio.io/proxyImage": "docker.io/istio/proxyv2:1.28.0"}), "not an image of meshd"),
        (pod(**{"inject.istio.io/templates": "sidecar, spire"}), "no template spire"),
        (pod({"securityContext": {"runAsGroup": 1337}}), "bypass the mesh"),
    ],
)
def test_a_setting_without_its_effect_gives_a_usual_sidecar_and_a_warning(made, words):
    (warning,) = injection_warnings(made)
    assert words in warning
    assert inject(made, SIDECAR)["spec"]["initContainers"][1]["image"] == "meshd:1"


@pytest.mark.parametrize(
    ("prefix", "controller", "labels", "name"),
    [
        ("web-7d4b-", owner("ReplicaSet", "web-7d4b"), {"pod-template-hash": "7d4b"}, "web"),
        ("web-7d4b-", owner("ReplicaSet", "web-7d4b"), {"rollouts-pod-template-hash": "7d4b"}, "web"),
        ("web-3-", owner("ReplicationController", "web-3"), {"deploymentconfig": "web"}, "web"),
        ("db-", owner("StatefulSet", "db"), {}, "db"),
        ("batch-4-", owner("Job", "batch"), {}, "batch"),
        ("cut-", owner("DaemonSet", "a" * 62 + "-long"), {}, "a" * 62),
        ("", owner("Workflow", "flow"), {}, "web-1"),
    ],
)
def test_workloads_have_the_names_of_istio(prefix, controller, labels, name):
    made = pod()
    made["metadata"] |= {"generateName": prefix, "ownerReferences": [controller], "labels": labels}
    assert f"service.istio.io/workload-name={name}" in proxy_of(inject(made, SIDECAR))["args"]


def test_a_sidecar_of_istio_is_replaced():
    probe = {"httpGet": {"path": "/ready", "port": 8080}}
    variables = {
        "ISTIO_META_POD_PORTS": "[]",
        "ISTIO_KUBE_APP_PROBERS": json.dumps({"/app-health/web/readyz": probe | {"timeoutSeconds": 1}}),
        "ISTIO_PROMETHEUS_ANNOTATIONS": '{"scrape": "true", "path": "", "port": "9102"}',
    }
    istio = {"name": PROXY, "image": "istio/proxyv2", "env": [{"name": k, "value": v} for k, v in variables.items()]}
    overrides = {"containers": [{"name": PROXY, "resources": {"limits": {"cpu": "1"}}}]}
    made = pod(
        {
            "initContainers": [{"name": "istio-init", "image": "istio/proxyv2"}, istio],
            "volumes": [{"name": "istio-token"}],
        },
        {"readinessProbe": {"httpGet": {"path": "/app-health/web/readyz", "port": 15020}}},
        **{"prometheus.io/port": "15020", "proxy.istio.io/overrides": json.dumps(overrides)},
    )
    original = with_proxy(overrides["containers"][0], **{"prometheus.io/port": "9102", "prometheus.io/scrape": "true"})
    original["spec"]["containers"][0]["readinessProbe"] = probe
    assert injection_skip_reason(made) == ""
    assert inject(made, SIDECAR) == inject(original, SIDECAR)


def test_a_pod_gets_the_image_the_pull_secret_and_the_volumes_that_it_expects():
    container = {
        "image": "auto",
        "imagePullPolicy": "Always",
        "volumeMounts": [{"name": "istio-envoy", "mountPath": "/e"}],
    }
    mount = {"sidecar.istio.io/userVolumeMount": '[{"name": "data", "mountPath": "/d", "readonly": true}]'}
    made = pod({"imagePullSecrets": [{"name": "own"}]}, container, **mount)
    spec = inject(made, attrs.evolve(SIDECAR, pull_secrets=("mesh", "own")))["spec"]
    assert (spec["containers"][0]["image"], "imagePullPolicy" in spec["containers"][0]) == ("meshd:1", False)
    assert spec["imagePullSecrets"] == [{"name": "mesh"}, {"name": "own"}]
    assert {"name": "istio-envoy", "emptyDir": {}} in spec["volumes"]
    assert spec["initContainers"][1]["volumeMounts"][-1] == {"name": "data", "mountPath": "/d", "readOnly": True}


@pytest.mark.parametrize(
    ("annotations", "where"),
    [
        ({}, "initContainers"),
        ({"sidecar.istio.io/nativeSidecar": "false"}, "containers"),
        ({"inject.istio.io/templates": "gateway"}, "containers"),
    ],
)
@pytest.mark.parametrize(("value", "image"), [("true", "envoy:mesh"), ("example.com/envoy:2", "example.com/envoy:2")])
def test_an_annotation_gives_the_proxy_an_envoy_before_anything_starts(annotations, where, value, image):
    sidecar = attrs.evolve(SIDECAR, envoy_image="envoy:mesh")
    made = inject(with_proxy({}, **annotations, **{"meshd.dev/envoy": value}), sidecar)
    first, proxy = made["spec"]["initContainers"][0], proxy_of(made, where)
    assert (first["image"], first["command"][-1]) == (image, value_after(proxy, "--envoy"))
    assert first["volumeMounts"][0] in proxy["volumeMounts"]
    assert first["securityContext"] == proxy["securityContext"]
    assert names(inject(made, sidecar), "initContainers") == names(made, "initContainers")
    assert injection_warnings(made) == []


def test_a_pod_gets_no_envoy_unless_it_asks_and_is_refused_with_an_unclear_value():
    assert inject(pod(**{"meshd.dev/envoy": "false"}), SIDECAR)["spec"] == inject(pod(), SIDECAR)["spec"]
    assert "envoy" not in json.dumps(proxy_of(inject(pod(), SIDECAR))["args"])
    with pytest.raises(ConfigError, match="use true, false or an image"):
        inject(pod(**{"meshd.dev/envoy": "yes"}), SIDECAR)


def test_a_pod_with_its_own_image_uses_it_for_tproxy_too():
    made = pod(**{"sidecar.istio.io/proxyImage": "meshd:0"})
    assert injection_warnings(made, is_tproxy=True) == []
    containers = inject(made, attrs.evolve(SIDECAR, is_tproxy=True))["spec"]["initContainers"]
    assert [each["image"] for each in containers] == ["meshd:0", "meshd:0"]

"""The image and the chart of a release on a real node, with the steps of the manual: ``make test-node``.

The tests are the stages of one mesh, so they run in their order, in one process.
"""

from __future__ import annotations

import ipaddress
import json
import re
import sys
from contextlib import contextmanager

import pytest
import yaml

from meshd import __version__
from tests.kubernetes import till
from tests.kubernetes.workloads import (
    APPLICATION,
    CONTROL,
    PROGRAM,
    container,
    root_hash,
    server,
    template,
    wait_replaced,
    workload,
)
from tests.support.builders.resources import resource
from tests.support.servers.node import REASON, blocks, started

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.skipif(bool(REASON), reason=REASON)]

FOREIGN_DEFINITION = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sidecars.networking.istio.io, labels: {owner: istio}}
spec:
  group: networking.istio.io
  scope: Namespaced
  names: {kind: Sidecar, plural: sidecars}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
"""
SHOP = """
apiVersion: v1
kind: ResourceQuota
metadata: {name: limits}
spec: {hard: {limits.cpu: "100", limits.memory: 100Gi}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: client}
---
apiVersion: v1
kind: Service
metadata: {name: reviews}
spec: {ipFamilyPolicy: RequireDualStack, selector: {app: reviews}, ports: [{name: http, port: 80, targetPort: 8080}]}
"""
PROTECTION = """
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default}
spec: {mtls: {mode: STRICT}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: reviews}
spec:
  selector: {matchLabels: {app: reviews}}
  action: DENY
  rules: [{to: [{operation: {paths: [/admin], ports: ["8080"]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: quarantine}
spec:
  selector: {matchLabels: {quarantine: "yes"}}
  action: DENY
  rules: [{}]
"""
CANARY = """
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: reviews}
spec: {host: reviews, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: shop}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: [meshd-gateway.meshd-system]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [meshd-gateway.meshd-system]
  gateways: [shop]
  http: [{route: [{destination: {host: reviews}}]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
  - match: [{uri: {exact: /new}}]
    route: [{destination: {host: reviews, subset: v2}}]
  - route:
    - {destination: {host: reviews, subset: v1}, weight: 50}
    - {destination: {host: reviews, subset: v2}, weight: 50}
"""
INTERNAL_GATEWAY = """
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: staff, annotations: {networking.istio.io/service-type: ClusterIP}}
spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP, hostname: staff.test}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: staff}
spec: {parentRefs: [{name: staff}], rules: [{backendRefs: [{name: reviews, port: 80}]}]}
"""
ALLOW_LIST = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: office}
spec:
  selector: {matchLabels: {app: istio-ingressgateway}}
  rules: [{from: [{source: {ipBlocks: [198.51.100.0/24]}}]}]
"""


def objects(text):
    """The objects of a manifest, without the definitions, which Helm installs as hooks."""
    found = (each for each in yaml.load_all(text, yaml.CSafeLoader) if each)
    return [each for each in found if each["kind"] != "CustomResourceDefinition"]


def call(url):
    """The command that sends a request from a pod with a sidecar."""
    return f"kubectl -n shop exec client -- {' '.join(PROGRAM)} get {url}"


def answer(node, url):
    return json.loads(node.until(call(url)).removeprefix("200 "))


def pods(node, selector):
    found = node.get(f"pods -n shop -l {selector}")["items"]
    return [pod for pod in found if not pod["metadata"].get("deletionTimestamp")]


def assert_link_local_closed(node, pod):
    """The node reaches the link-local address of a pod, as the other pods on its bridge do."""
    (digits,) = re.findall(r"^fe80\w+", node.run(f"kubectl exec {pod} -- cat /proc/net/if_inet6"), re.MULTILINE)
    address = f"[{ipaddress.IPv6Address(int(digits, 16))}%25cni0]"
    node.until(f"curl -sf 'http://{address}:15021/healthz/ready'")
    assert node.attempt(f"curl -sf 'http://{address}:8080/'").returncode


@contextmanager
def load(node):
    """Requests between two services and through the gateway, of which none may fail."""
    urls = "http://reviews/ http://meshd-gateway.meshd-system/"
    node.run(
        f"kubectl -n shop exec client -- sh -c 'rm -f /tmp/stop; {' '.join(PROGRAM)} load {urls} >/tmp/load 2>&1 &'"
    )
    try:
        yield
    finally:
        node.run("kubectl -n shop exec client -- touch /tmp/stop")
    report = node.until("kubectl -n shop exec client -- cat /tmp/load", "sent")
    assert re.fullmatch(r"sent [1-9][0-9]+\n", report), report
    print(report)  # noqa: T201 - for `pytest -s`


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with started(tmp_path_factory.mktemp("node")) as running:
        yield running


def test_one_command_installs_the_mesh_and_keeps_existing_definitions(node):
    node.apply(FOREIGN_DEFINITION)
    node.run(f"kubectl apply -f {APPLICATION.with_name('platforms.yaml')}")
    before = node.get("crd sidecars.networking.istio.io")
    (values,) = blocks("install", "2. Install the mesh", "yaml")
    (node.directory / "meshd-values.yaml").write_text(values)
    for step in blocks("install", "2. Install the mesh"):
        node.run(step)
    after = node.get("crd sidecars.networking.istio.io")
    assert (after["spec"], after["metadata"]["labels"]) == (before["spec"], {"owner": "istio"})
    rendered = node.run(f"helm template meshd meshd-chart-{__version__}.tgz -n meshd-system -f meshd-values.yaml")
    installed = node.run("helm get manifest meshd -n meshd-system")
    assert objects(rendered) == objects(installed), "Argo CD renders the chart without the cluster"
    assert "ResourceQuota" in node.run("kubectl explain quota")
    node.until(f"{CONTROL} meshd check")
    for name in ("meshd-control", "meshd-gateway"):
        assert node.run(f"kubectl -n meshd-system exec deployment/{name} -- id -u") == "1000660000\n"


def test_the_first_service_answers_through_the_gateway(node):
    node.run(*blocks("install", "3. Start a service"))
    request, address = blocks("install", "4. Send a request")
    node.until(request, "Directory listing")
    assert "meshd-gateway" in node.run(address)
    node.until("kubectl exec deployment/hello -c istio-proxy -- meshd tap --since 10m", "GET")


def test_services_in_a_restricted_namespace_use_mutual_tls(node):
    node.run(
        "kubectl create namespace shop; kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted"
    )
    node.run(f"kubectl -n shop create configmap application --from-file={APPLICATION}")
    node.apply(SHOP)
    for version in ("v1", "v2"):
        pod = template({"app": "reviews", "version": version}, server(version))
        node.apply(workload("Deployment", f"reviews-{version}", pod))
    node.run(*blocks("sidecar-injection", "Add sidecars to a namespace"))
    client = template({"app": "client"}, server(), serviceAccountName="client")
    node.until(f"echo '{workload('Pod', 'client', client)}' | kubectl -n shop apply -f -")
    wait_replaced(node, "shop")
    found = answer(node, "http://reviews/")
    assert "URI=spiffe://cluster.local/ns/shop/sa/client" in found["certificate"]
    assert found["peer"] == "127.0.0.6"


def test_strict_mode_and_policies_close_all_other_ways(node):
    address = pods(node, "version=v1")[0]["status"]["podIP"]
    node.run(f"curl -sf http://{address}:8080/")
    assert node.attempt(f"curl -sf http://{address}:9000/").returncode, "this port listens only on loopback"
    node.apply(PROTECTION)
    node.until(f"! curl -sf http://{address}:8080/")
    node.until(f"{call('http://reviews/admin')} || true", "^403")
    assert answer(node, "http://reviews/")
    ipv4, ipv6 = node.get("service reviews -n shop")["spec"]["clusterIPs"]
    for host in (ipv4, f"[{ipv6}]"):
        assert "sa/client" in answer(node, f"'http://{host}/'")["certificate"]
    assert_link_local_closed(node, "-n shop client")


def test_a_canary_gets_its_share(node):
    node.apply(CANARY)
    for version in ("v1", "v2"):
        node.until(call("http://reviews/"), f'"version": "{version}"')
    node.until(call("http://meshd-gateway.meshd-system/"), "sa/meshd-gateway")
    assert {answer(node, "http://reviews/new")["version"] for _ in range(5)} == {"v2"}


@pytest.mark.long
def test_a_good_version_is_promoted_and_a_bad_one_is_rolled_back(node):
    # A busy machine delays one pod more than another.
    spec = "{stable: v1, steps: [50], stepDuration: 2s, maxErrorIncrease: 30, maxLatencyFactor: 1000}"
    requests = f"STOP=/tmp/released {' '.join(PROGRAM)} load http://meshd-gateway.meshd-system/"
    status = f"{CONTROL} meshd rollout status reviews -n shop"
    node.apply(resource("Rollout", "reviews", spec, namespace="shop"))
    node.run(f"kubectl -n shop exec client -- sh -c '{requests} >/dev/null 2>&1 &'")
    try:
        node.until(status, "v2 was promoted")
        node.apply(workload("Deployment", "broken", template({"app": "reviews", "version": "v3"}, server("broken"))))
        node.until(status, "v3 was rolled back to v2")
        assert {answer(node, "http://meshd-gateway.meshd-system/")["version"] for _ in range(3)} == {"v2"}
    finally:
        node.run("kubectl -n shop exec client -- touch /tmp/released")
    node.run("kubectl -n shop delete deployment broken")
    node.until("kubectl -n shop get pods -l version=v3 -o name", r"\A\Z")
    node.run("kubectl -n shop delete rollouts.meshd.dev reviews")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_five_helm_releases_change_only_the_tag(node):
    def release(tag):
        with till.load(node):
            assert till.upgrade(node, tag)
            till.wait_only(node, tag)
        node.run(f"kubectl wait {till.ROLLOUT} --for=condition=Promoted")
        node.until(f"kubectl get {till.ROLLOUT}", rf"Promoted +{tag} ")

    till.write_chart(node)
    assert till.upgrade(node, "1.0.0")
    release("1.1.0")
    with till.load(node, max_failed=80):
        till.upgrade_to_broken(node)
        till.wait_only(node, "1.1.0")
    with till.load(node):
        assert not till.upgrade(node, "crashing", timeout=45)
        till.wait_only(node, "1.1.0")
    release("1.2.0")
    release("1.3.0")
    node.run("kubectl -n shop rollout restart deployment/till")
    node.run("kubectl -n shop rollout status deployment/till")
    node.until(f"kubectl get {till.ROLLOUT}", r"Unjudged +1\.3\.0-")
    node.run("helm uninstall till -n shop")
    node.until("kubectl -n shop get pods -l app=till -o name", r"\A\Z")


def test_a_stateful_set_has_its_names_and_follows_later_labels(node):
    service = {"selector": {"app": "db"}, "clusterIP": "None", "ports": [{"name": "http", "port": 8080}]}
    node.apply(json.dumps({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db"}, "spec": service}))
    pod = template({"app": "db"}, server())
    node.apply(workload("StatefulSet", "db", pod, serviceName="db", replicas=2, podManagementPolicy="Parallel"))
    node.run("kubectl -n shop rollout status statefulset/db")
    for name in ("db-0", "db-1"):
        found = answer(node, f"http://{name}.db:8080/")
        assert (found["pod"], "sa/client" in found["certificate"]) == (name, True)
    node.run("kubectl -n shop label pod db-1 quarantine=yes")
    node.until(f"{call('http://db-1.db:8080/')} || true", "^403")
    assert answer(node, "http://db-0.db:8080/")
    address = pods(node, "app=client")[0]["status"]["podIP"]
    node.until(f"curl -s http://{address}:15090/stats/prometheus", 'destination_workload="db"')
    node.run("kubectl -n shop delete statefulset db --wait=false")


def test_jobs_end_and_their_init_containers_have_a_network(node):
    inside = container("migrate", "get", "http://reviews/")
    native = template({"app": "job"}, container("work", "get", "http://reviews/"), initContainers=[inside])
    stop = "import urllib.request as u; u.urlopen('http://localhost:15020/quitquitquit', b'')"
    work = container("work", command=["sh", "-ec", f'{" ".join(PROGRAM)} get http://reviews/; python -c "{stop}"'])
    # Without a native sidecar, an init container is outside of the mesh, as the gateway's clients are.
    outside = container("migrate", "get", "http://meshd-gateway.meshd-system/")
    settings = "holdApplicationUntilProxyStarts: true\nterminationDrainDuration: 1s"
    annotations = {"sidecar.istio.io/nativeSidecar": "false", "proxy.istio.io/config": settings}
    classic = template({"app": "job"}, work, annotations=annotations, initContainers=[outside])
    for name, pod in (("native", native), ("classic", classic)):
        pod["spec"]["restartPolicy"] = "Never"
        node.apply(workload("Job", name, pod, backoffLimit=0))
    node.run("kubectl -n shop wait --for=condition=Complete job/native job/classic --timeout=150s")
    for name in ("native", "classic"):
        assert "sa/default" in node.run(f"kubectl -n shop logs job/{name} -c work")


@pytest.mark.long
def test_a_pod_with_unusual_settings_starts(node):
    own = {"name": "istio-proxy", "image": "auto", "securityContext": {"runAsUser": 1234}}
    own |= {"resources": {"limits": {"memory": "300Mi"}}, "args": ["proxy", "sidecar", "--domain", "x"]}
    own |= {"lifecycle": {"postStart": {"exec": {"command": ["pilot-agent", "wait"]}}}}
    annotations = {
        "sidecar.istio.io/status": '{"containers":["istio-proxy"]}',
        "sidecar.istio.io/logLevel": "trace",
        "sidecar.istio.io/interceptionMode": "TPROXY",
        "sidecar.istio.io/proxyImage": "docker.io/istio/proxyv2:1.28.0",
        "sidecar.istio.io/userVolume": '[{"name": "more", "emptyDir": {}}]',
        "sidecar.istio.io/userVolumeMount": '[{"name": "more", "mountPath": "/more", "readonly": true}]',
        "traffic.sidecar.istio.io/excludeOutboundPorts": " 0, 3306",
        "traffic.sidecar.istio.io/excludeOutboundIPRanges": "192.0.2.3/24,2001:db8::/32",
        "proxy.istio.io/config": '{"concurrency": 2, "proxyMetadata": {"ISTIO_META_DNS_CAPTURE": "true"}}',
    }
    labels = {f"example.com/label-{number}": "" for number in range(70)} | {"unusual": "yes"}
    name = ".".join(["a-long-name"] * 12)
    node.apply(workload("Pod", name, template(labels, server(), own, annotations=annotations)))
    node.run(f"kubectl -n shop wait --for=condition=Ready pod/{name} --timeout=150s")
    assert "sa/default" in node.until(call("http://reviews/").replace("client", name, 1))
    node.run(f"kubectl -n shop delete pod {name} --wait=false")


def test_an_init_container_captures_a_pod(node):
    annotations = {"meshd.dev/capture": "init", "proxy.istio.io/config": "interceptionMode: TPROXY"}
    with_init = template({"app": "init"}, server(), annotations=annotations)
    node.run(f"kubectl create configmap application --from-file={APPLICATION}")
    node.run("kubectl label namespace default pod-security.kubernetes.io/enforce=privileged")
    node.apply(workload("Pod", "init", with_init), "default")
    node.run("kubectl wait --for=condition=Ready pod/init --timeout=150s")
    assert node.get("pod init")["spec"]["initContainers"][0]["name"] == "istio-init"
    assert "ns/default" in node.until(f"kubectl exec init -- {' '.join(PROGRAM)} get http://reviews.shop/")
    node.run("kubectl create service clusterip init --tcp=80:8080")
    assert answer(node, "http://init.default/")["peer"] == node.get("pod client -n shop")["status"]["podIP"]
    assert_link_local_closed(node, "init")
    node.run("kubectl delete pod,service init --wait=false")


def test_a_pod_with_invalid_rules_gets_an_event_and_does_not_stop_the_node(node):
    arguments = ["capture", "wait", f"--node-capture={json.dumps(['-o', '9' * 5000])}"]
    pod = template({"sidecar.istio.io/inject": "false"}, container("wait", command=["meshd", *arguments]))
    node.apply(workload("Pod", "invalid", pod))
    node.until("kubectl -n shop get events --field-selector reason=CaptureFailed", "pod/invalid")
    (daemon,) = node.get("pods -n meshd-system -l app=meshd-node")["items"]
    assert daemon["status"]["containerStatuses"][0]["restartCount"] == 0
    node.run("kubectl -n shop delete pod invalid --wait=false")


def test_the_kubelet_restarts_a_hung_node_program(node):
    (process,) = node.run("pgrep --oldest -f 'meshd capture nod[e]'").split()
    node.run(f"kill -STOP {process}")
    restarts = "-o jsonpath='{.items[0].status.containerStatuses[0].restartCount}'"
    node.until(f"kubectl -n meshd-system get pods -l app=meshd-node {restarts}", "1")


def test_an_ingress_and_a_gateway_get_their_addresses(node):
    node.run("kubectl label --overwrite namespace default pod-security.kubernetes.io/enforce=restricted")
    node.apply(*blocks("gateways", "Ingress", "yaml"), "default")
    node.apply(*blocks("gateways", "Gateway API", "yaml"), "default")
    # The node has no load balancer that would write an address.
    status = (
        """--subresource=status --type=merge -p '{"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}}}'"""
    )
    node.until(f"kubectl patch service public-meshd {status}")
    node.run(f"kubectl -n meshd-system patch service meshd-gateway {status}")
    assert "192.0.2.7" in node.run(*blocks("gateways", "Gateway API"))
    node.until("kubectl get ingress hello", "192.0.2.7")
    for service in ("public-meshd", "meshd-gateway -n meshd-system"):
        address = node.get(f"service {service}")["spec"]["clusterIP"]
        node.until(f"curl -s -H 'Host: hello.example.com' http://{address}/", "Directory listing")
    node.run("kubectl delete gtw/public httproute/hello ingress/hello; kubectl delete -f hello.yaml --wait=false")


def test_routes_for_istio_keep_their_protection(node):
    node.apply(INTERNAL_GATEWAY)
    curl = "curl -s -m 5 -o /dev/null -w '%{{http_code}}' -H 'Host: {}' http://{}/".format
    public = node.get("service meshd-gateway -n meshd-system")["spec"]["clusterIP"]
    node.apply(ALLOW_LIST, "istio-system")
    node.until(curl("meshd-gateway.meshd-system", public), "403")
    node.run("kubectl -n istio-system delete authorizationpolicy office")
    node.run("kubectl -n shop wait --for=condition=Programmed gtw/staff --timeout=150s")
    node.until(curl("staff.test", node.get("service staff-istio -n shop")["spec"]["clusterIP"]), "200")
    node.until(curl("staff.test", public), "404")
    node.run("kubectl -n shop annotate gtw staff meshd.dev/shared-gateway=true")
    node.until(curl("staff.test", public), "200")
    node.until("! kubectl -n shop get service staff-istio")
    node.run("kubectl -n shop delete gtw/staff httproute/staff")


def test_the_control_plane_returns_with_its_authority(node):
    before = root_hash(node)
    with load(node):
        node.run("kubectl -n meshd-system rollout restart deployment/meshd-control daemonset/meshd-node")
        wait_replaced(node, "meshd-system")
        assert root_hash(node) == before
        node.until(f"{CONTROL} meshd check")


def test_no_application_runs_without_its_redirection(node):
    """The node reboots while `meshd-node` cannot start. Old and new pods wait for it."""
    selector = """kubectl -n meshd-system patch daemonset meshd-node -p '{"spec": {"template": {"spec": {"nodeSelector": %s}}}}'"""
    node.run(selector % '{"absent": "yes"}')
    node.until("kubectl -n meshd-system get pods -l app=meshd-node -o name", r"\A\Z")
    assert answer(node, "http://reviews/"), "running pods keep their rules"
    node.apply(workload("Pod", "late", template({"app": "late"}, server())))
    node.until(f"{CONTROL} meshd check || true", "the node has no such pod")
    node.control("reboot")
    for name in ("late", "client", pods(node, "version=v1")[0]["metadata"]["name"]):
        node.until(f"kubectl -n shop logs {name} -c istio-proxy", "DaemonSet meshd-node")
    assert not node.attempt("pgrep -f 'application[.]py serve'").stdout
    node.run(selector % '{"absent": null}')
    node.until("kubectl -n shop wait --for=condition=Ready pod/late pod/client --timeout=5s")
    assert "sa/client" in answer(node, "http://reviews/")["certificate"]
    address = pods(node, "app=late")[0]["status"]["podIP"]
    assert node.attempt(f"curl -sf http://{address}:8080/").returncode, "the namespace requires mutual TLS"
    node.run("kubectl -n shop delete pod late --wait=false")


def test_a_new_installation_creates_no_second_ca_and_continues_from_a_backup(node):
    before = root_hash(node)
    backup, restore = (blocks("../install/backup", each) for each in ("Make a backup", "Restore the control plane"))
    meshd = f'meshd() {{ {sys.executable} -m meshd "$@"; }}\n'
    node.run(meshd + next(block for block in backup if "kubernetes://" in block))
    node.run("helm uninstall meshd --namespace meshd-system --wait")
    node.until("kubectl -n meshd-system get pods -l app=meshd-control -o name", r"\A\Z")
    node.run("kubectl -n meshd-system delete secrets -l meshd.dev/state")
    node.run(blocks("install", "2. Install the mesh")[1].splitlines()[0])
    node.until("kubectl -n meshd-system describe pods -l app=meshd-control", "the CA of the mesh is missing")
    node.run(meshd + next(block for block in restore if "kubernetes://" in block))
    node.run("kubectl -n meshd-system rollout restart deployment/meshd-control")
    node.run("kubectl -n meshd-system rollout status deployment/meshd-control")
    wait_replaced(node, "meshd-system")
    assert root_hash(node) == before
    assert "sa/meshd-gateway" in answer(node, "http://meshd-gateway.meshd-system/")["certificate"]
    node.until(f"{CONTROL} meshd proxy-status", "client")


def test_configuration_for_ambient_mode_ingress_nginx_and_envoy_works(node):
    values = "ambientOnSidecars=true,ingressNginxClass=nginx,envoyImage=docker.io/library/envoy:local"
    node.run(f"helm upgrade meshd meshd-chart-{__version__}.tgz --namespace meshd-system --reuse-values --set {values}")
    wait_replaced(node, "meshd-system")
    labels = (
        "pod-security.kubernetes.io/enforce=restricted istio.io/dataplane-mode=ambient istio.io/use-waypoint=waypoint"
    )
    node.run(f"kubectl create namespace foreign; kubectl label namespace foreign {labels}")
    node.run(f"kubectl -n foreign create configmap application --from-file={APPLICATION}")
    node.apply(workload("Deployment", "web", template({"app": "web"}, server("meshd"))), "foreign")
    edge = template({"app": "edge"}, server("envoy"), annotations={"meshd.dev/envoy": "true"})
    node.apply(workload("Deployment", "edge", edge), "foreign")
    node.until(f"kubectl -n foreign apply -f {APPLICATION.with_name('foreign.yaml')}")

    found = answer(node, "http://web.foreign/")
    assert "sa/client" in found["certificate"]
    assert found["peer"] == node.get("pod client -n shop")["status"]["podIP"]
    node.until(f"{call('http://web.foreign/admin')} || true", "^403")
    node.until(f"{call('http://web.foreign/script')} || true", "^418 from Lua")

    address = node.get("service meshd-gateway -n meshd-system")["spec"]["clusterIP"]
    curl = f"curl -s -w ' %{{http_code}}' -H 'Host: web.example.com' http://{address}/app/script"
    node.until(curl, " 401$")
    node.until(f"{curl} --user user:secret", "from Lua 418")

    if (node.directory / "envoy").exists():
        assert answer(node, "http://edge.foreign/")["version"] == "envoy"
        node.until(f"{call('http://edge.foreign/admin')} || true", "^403")
        spec = {"selector": {"matchLabels": {"app": "edge"}}, "amount": 2, "per": "month"}
        node.apply(resource("Quota", "edge", spec), "foreign")
        node.until(f"{call('http://edge.foreign/')} || true", "^429 quota_exceeded")
    node.run("kubectl delete namespace foreign --wait=false")


def test_the_removal_keeps_the_definitions_and_the_applications(node):
    _namespace, sidecars, _gateways, uninstall, definitions = blocks("operate", "Uninstall")
    node.run("kubectl -n shop delete peerauthentication default; kubectl -n shop delete pod client --wait=false")
    node.until(sidecars)
    node.run(uninstall)
    assert node.get("virtualservice reviews -n shop")
    assert not node.get("mutatingwebhookconfigurations")["items"]
    node.until(f"curl -sf http://{node.get('service reviews -n shop')['spec']['clusterIP']}/", '"certificate": ""')
    node.run(definitions)
    assert not node.get("crd")["items"]

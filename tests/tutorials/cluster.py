"""A node with the installation for Istio's tutorials, and the steps that many pages share."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from string import Template
from typing import ClassVar

import attrs
import yaml

from meshd import __version__
from tests.support.builders.tokens import Signer
from tests.support.servers.node import ARCHIVE, RELEASE, Node
from tests.tutorials import images, outside

MAX_CHANGE_TIME = 30
SYSTEM = "kubectl -n istio-system"
STATUS = "-o /dev/null -w '%{http_code}'"
NAMESPACES = ("default", "foo", "bar", "legacy", "outside")
VERSIONS = {
    "networking.istio.io/v1": "VirtualService DestinationRule ServiceEntry Gateway Sidecar",
    "networking.istio.io/v1alpha3": "EnvoyFilter",
    "security.istio.io/v1": "AuthorizationPolicy PeerAuthentication RequestAuthentication",
    "telemetry.istio.io/v1": "Telemetry",
    "extensions.istio.io/v1alpha1": "WasmPlugin",
    "gateway.networking.k8s.io/v1": "api.Gateway HTTPRoute BackendTLSPolicy",
    "gateway.networking.k8s.io/v1alpha2": "TLSRoute",
    "networking.k8s.io/v1": "Ingress IngressClass",
    "v1": "Service Pod",
}
CURL = f"""
apiVersion: v1
kind: Service
metadata: {{name: curl}}
spec: {{selector: {{app: curl}}, ports: [{{name: http, port: 80}}]}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{name: curl}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: curl}}
spec:
  selector: {{matchLabels: {{app: curl}}}}
  template:
    metadata: {{labels: {{app: curl}}}}
    spec: {{serviceAccountName: curl, containers: [{{name: curl, image: "{images.STAND_IN}"}}]}}
"""
FILES = {"curl": "curl.yaml"} | {name.partition("/")[0]: f"samples/{name}" for name in images.SAMPLES}


def split(name):
    """The namespace and the name in ``[NAMESPACE/]NAME``."""
    return f"default/{name}".split("/")[-2:]


def filled(text, values):
    """YAML with a value in place of each ``$name``."""
    return yaml.safe_load(Template(text).substitute({name: json.dumps(value) for name, value in values.items()}))


def inside(namespace="default"):
    """The beginning of a command that runs in the client's pod."""
    return f"kubectl -n {namespace} exec deploy/curl -c curl --"


def eventually(read, is_right=bool):
    """The first right value. A change of the configuration needs a moment to reach the proxies."""
    deadline, pause = time.monotonic() + MAX_CHANGE_TIME, 0.3
    while not is_right(value := read()):
        assert time.monotonic() < deadline, f"the result is still {str(value)[-2500:]}"
        time.sleep(pause := min(pause * 1.5, 4))
    return value


@attrs.frozen
class Cluster(Node):
    signer: Signer = attrs.Factory(lambda: Signer("RS256", kid=os.urandom(4).hex()))
    deployed: set[str] = attrs.Factory(set)
    created: dict[str, set[str]] = attrs.Factory(dict)
    """The objects of the current test, by namespace."""
    undo: set[str] = attrs.Factory(set)
    """Further commands for the end of the current test."""
    patience: ClassVar[float] = 240.0

    def attempt(self, commands, text="", timeout=None):
        return super().attempt(f"PATH={Path(sys.executable).parent}:$PATH\n{commands}", text, timeout)

    def state(self):
        return self.attempt(f"kubectl get pods -A | grep -v Running; {SYSTEM} logs -l app=meshd-control").stdout

    @contextmanager
    def background(self, command):
        """Runs a program on the node. It also ends if this process is killed."""
        script = f"{command} <&0 & read -r; kill $!; wait"
        with (
            (self.directory / "background.log").open("ab") as log,
            subprocess.Popen(
                [self.script, "run", "bash", "-c", script],
                env=os.environ | {"BASE": str(self.directory)},
                cwd=self.directory,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
            ),
        ):
            yield

    def load_release(self, samples):
        """Give the node the images and the chart, unless it has them."""
        marker, archive = self.directory / "loaded", RELEASE / ARCHIVE
        if marker.exists() and marker.read_text() == str(archive.stat().st_mtime):
            return
        ca = (self.directory / "certs/public-ca.crt").read_bytes()
        (self.directory / "images.tar").write_bytes(images.archive(archive, samples, ca))
        (self.directory / "curl.yaml").write_text(CURL)
        self.run(f"""ctr -n k8s.io images import images.tar; rm -rf images.tar meshd installed; ln -sfn {samples} samples
            tar -xf {RELEASE.resolve()}/meshd-chart-{__version__}.tgz""")
        marker.write_text(str(archive.stat().st_mtime))

    def uninstall(self):
        """Leaves empty namespaces."""
        self.deployed.clear()
        self.run(f"""rm -f installed
            helm uninstall meshd -n istio-system --ignore-not-found
            kubectl delete deployments --all -A; kubectl delete pods --all -A --now
            {SYSTEM} delete secrets,configmaps,leases --all
            for name in istio-system {" ".join(NAMESPACES)}; do kubectl create namespace $name || true; done
            kubectl label namespace istio-system pod-security.kubernetes.io/enforce=privileged
            kubectl label namespace default foo istio-injection=enabled""")

    def install(self, flags=""):
        """The step for ``istioctl install``. The small values let all pods fit on two CPUs."""
        self.run(f"""helm upgrade --install meshd ./meshd -n istio-system -f meshd/values-istio.yaml {flags} \
                --set image={images.MESHD},control.replicas=1,sidecar.resources.requests.cpu=20m
            {SYSTEM} rollout status deployment,daemonset""")
        text = self.run(f"{SYSTEM} exec deploy/meshd-control -- meshd operator add reader --role editor -o json")
        address = self.get("service meshd-control -n istio-system")["spec"]["clusterIP"]
        login = f"meshd login https://{address}:15012 --ca-hash {re.search('sha256:[0-9a-f]{64}', text)[0]}"
        self.run(f"echo {json.loads(text)['credential']} | {login} --credential-file -")

    def deploy(self, *names):
        """Start sample applications, which stay for later tests. The namespace bar uses ``kube-inject``."""
        new = [split(name) for name in names if name not in self.deployed]
        for namespace, name in new:
            read = "meshd kube-inject -f" if namespace == "bar" else "cat"
            self.run(f"{read} {FILES[name]} | kubectl -n {namespace} apply -f -")
        for namespace in {namespace for namespace, _ in new}:
            self.run(f"kubectl -n {namespace} rollout status deployment")
        self.deployed.update(names)

    def create(self, arguments, namespace="default", text=""):
        """Run a command of kubectl that creates objects for this test."""
        names = self.run(f"kubectl -n {namespace} {arguments} -o name", text)
        self.created.setdefault(namespace, set()).update(names.split())

    def sample(self, name, namespace="default"):
        self.create(f"apply -f samples/{name}.yaml", namespace)

    def put(self, kind, name, spec, /, *, metadata=None, **values):
        """Apply one resource. ``api.Gateway`` is that of the Gateway API."""
        namespace, name = split(name)
        document = {
            "apiVersion": next(version for version, kinds in VERSIONS.items() if kind in kinds.split()),
            "kind": kind.removeprefix("api."),
            "metadata": {"name": name, **(metadata or {})},
            "spec": filled(spec, values) if isinstance(spec, str) else spec,
        }
        self.create("apply -f -", namespace, json.dumps(document))

    def pod(self, name, *arguments, labels=None, annotations=None, volumes=(), **fields):
        container = {"name": "app", "image": images.STAND_IN, "args": arguments, **fields}
        metadata = {"labels": {"app": split(name)[1], **(labels or {})}, "annotations": annotations}
        self.put("Pod", name, {"containers": [container], "volumes": volumes}, metadata=metadata)

    def ready(self, *pods):
        self.run(f"kubectl wait --for=condition=Ready --timeout=200s pod {' '.join(pods)}")

    def secret(self, name, certificate, *, ca=""):
        namespace, name = split(name)
        key, chain = f"certs/{certificate}.key", f"certs/{certificate}.crt"
        self.run(f"kubectl -n {namespace} delete secret {name} --ignore-not-found")
        generic = f"generic {name} --from-file=tls.key={key},tls.crt={chain},ca.crt=certs/{ca}.crt"
        self.create(f"create secret {generic if ca else f'tls {name} --key {key} --cert {chain}'}", namespace)

    def outside_service(self, name, protocol, port, target):
        """A Service for a server of ``outside.py``."""
        self.put("Service", name, {"ports": [{"name": protocol, "port": port, "targetPort": target}]})
        namespace, name = split(name)
        subset = {"addresses": [{"ip": outside.ADDRESS}], "ports": [{"name": protocol, "port": target}]}
        endpoints = {"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": name}, "subsets": [subset]}
        self.create("apply -f -", namespace, json.dumps(endpoints))

    def configure(self, settings, **values):
        """Edit the ConfigMap istio. The Helm value meshConfig has the same effect, but takes longer."""

        def patch(mesh):
            text = json.dumps({"data": {"mesh": yaml.safe_dump({"accessLogFile": "/dev/stdout"} | mesh)}})
            return f"{SYSTEM} patch configmap istio --field-manager=helm -p {shlex.quote(text)}"

        self.undo.add(patch({}))
        self.run(patch(filled(settings, values)))

    def clean(self):
        commands = [
            f"kubectl -n {key} delete --now --ignore-not-found {' '.join(self.created[key])}" for key in self.created
        ]
        commands += self.undo
        self.created.clear()
        self.undo.clear()
        self.run("\n".join(commands))

    def ingress(self, gateway=""):
        """The public address of istio-ingressgateway, or of a Gateway of the Gateway API. It plays the cloud's part."""
        namespace, name = split(f"{gateway}-istio" if gateway else "istio-system/istio-ingressgateway")
        kubectl = f"kubectl -n {namespace}"
        spec = json.loads(self.expect(f"{kubectl} get service {name} -o json", '"type": "LoadBalancer"'))["spec"]
        address = spec["clusterIP"].replace("10.96.", "198.18.", 1)
        status = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}})
        self.run(f"{kubectl} patch service {name} --subresource=status -p '{status}'")
        if gateway:
            self.programmed(gateway)
            self.expect(f"{kubectl} get gtw {split(gateway)[1]} -o jsonpath='{{.status.addresses[0].value}}'", address)
        return address

    def patch_gateway(self, template):
        """Change the pod template of istio-ingressgateway for this test."""
        name = "deployment/istio-ingressgateway"
        self.undo.add(f"{SYSTEM} rollout undo {name}; {SYSTEM} rollout status {name}")
        patch = json.dumps({"spec": {"template": template}})
        self.run(f"{SYSTEM} patch {name} -p '{patch}'; {SYSTEM} rollout status {name}")

    def programmed(self, gateway):
        namespace, name = split(gateway)
        self.undo.add(f"kubectl -n {namespace} wait --for=delete deploy/{name}-istio service/{name}-istio")
        self.run(f"""kubectl -n {namespace} wait --for=condition=programmed --timeout=90s gtw {name}
            kubectl -n {namespace} rollout status deployment {name}-istio""")

    def publish(self, application, *, gateway_api=False, namespace="default"):
        """Start Bookinfo or httpbin with its own Gateway. Returns the address."""
        folder, page = ("networking", "productpage") if application == "bookinfo" else (".", "headers")
        self.deploy(f"{namespace}/{application}")
        self.sample(f"{application}/{'gateway-api' if gateway_api else folder}/{application}-gateway", namespace)
        address = self.ingress(f"{namespace}/{application}-gateway" if gateway_api else "")
        self.status(f"{address}/{page}", 200)
        return address

    def output(self, commands):
        """All that commands print, even if they fail."""
        done = self.attempt(commands)
        return done.stdout + done.stderr

    def expect(self, commands, pattern):
        return eventually(lambda: self.output(commands), lambda text: re.search(pattern, text))

    def curl(self, arguments, pattern, source=""):
        """Requests from the node, or from the client in the namespace ``source``."""
        return self.expect(f"{source and inside(source)} curl -sS -m 15 {arguments}", pattern)

    def status(self, arguments, code, source=""):
        self.curl(f"{STATUS} {arguments}", rf"\A{code}\Z", source)

    def logs(self, selector, pattern, namespace="default"):
        return self.expect(f"kubectl -n {namespace} logs -l {selector} -c istio-proxy --tail=40", pattern)

    def pod_name(self, selector, namespace="default"):
        pods = self.get(f"pods -n {namespace} -l {selector}")["items"]
        return next(pod["metadata"]["name"] for pod in pods if "deletionTimestamp" not in pod["metadata"])

    def received(self, name):
        """What a collector of ``outside.py`` has received."""
        path = self.directory / f"{name}.jsonl"
        return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []

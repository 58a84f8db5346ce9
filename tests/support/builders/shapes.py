"""Generated meshes of several shapes, and the other inputs of the rows."""

from __future__ import annotations

import json
import random
import re
import time
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path

import attrs

from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.messages.proxy import write as encode
from meshd.telemetry.calls.history import HOUR, SavedCalls

OTHER_SERVICES = 20
"""In the shape in which one service grows."""
PATHS = 3
"""The recorded kinds of calls to a service."""
ISTIO = "networking.istio.io/v1"


@attrs.frozen
class Shape:
    """How a mesh grows with its size."""

    services_per_file: int = 10
    """0: a file for each resource, as ``meshd apply`` writes them."""
    namespaces: int = 20
    has_same_names: bool = False
    """Whether all services have one name, as if each team had installed the same chart."""
    has_sites: bool = False
    """Whether the gateway publishes each service."""
    grows_one_service: bool = False
    """Whether the size is the number of routes and subsets of one service, instead of the number of services."""


SHAPES = {
    "usual": Shape(),
    "many-files": Shape(services_per_file=0),
    "one-file": Shape(services_per_file=10**9),
    "many-namespaces": Shape(namespaces=10**9, has_same_names=True),
    "many-subsets": Shape(grows_one_service=True),
    "many-sites": Shape(has_sites=True),
}


def service_documents(number: int, *, usual: bool, namespaces: int = 20) -> Iterator[str]:
    """What belongs to one service: six documents."""
    name, space = f"svc{number}", f"ns{number % namespaces}"
    head = f"metadata:\n  name: {name}\n  namespace: {space}\n"
    if not usual:
        head = f'metadata: {{name: &name "{name}", namespace: {space}, labels: {{app: *name}}}}  # whose it is\n'
    yield (
        f"apiVersion: v1\nkind: Service\n{head}spec:\n  selector:\n    app: {name}\n"
        "  ports:\n  - name: http\n    port: 8080\n    targetPort: 8080\n"
    )
    yield (
        f"apiVersion: networking.istio.io/v1\nkind: VirtualService\n{head}spec:\n  hosts:\n  - {name}\n"
        f"  - {name}.example.com\n  http:\n"
        "  - name: tester\n    match:\n    - headers:\n        end-user:\n          exact: jason\n"
        f"    route:\n    - destination:\n        host: {name}\n        subset: v2\n"
        "  - name: api\n    match:\n    - uri:\n        prefix: /api/v1/\n    - uri:\n        exact: /api\n"
        f"    timeout: 5s\n    retries:\n      attempts: 2\n      perTryTimeout: 2s\n"
        f"    route:\n    - destination:\n        host: {name}\n        subset: v1\n"
        f"  - name: rest\n    route:\n    - destination:\n        host: {name}\n        subset: v1\n      weight: 80\n"
        f"    - destination:\n        host: {name}\n        subset: v2\n      weight: 20\n"
    )
    yield (
        f"apiVersion: networking.istio.io/v1\nkind: DestinationRule\n{head}spec:\n  host: {name}\n"
        "  trafficPolicy:\n    connectionPool:\n      tcp:\n        maxConnections: 100\n"
        "  subsets:\n  - name: v1\n    labels:\n      version: v1\n  - name: v2\n    labels:\n      version: v2\n"
    )
    yield (
        f"apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n{head}spec:\n  selector:\n    matchLabels:\n"
        f"      app: {name}\n  rules:\n  - from:\n    - source:\n        principals:\n"
        f"        - cluster.local/ns/{space}/sa/svc{number + 1}\n    to:\n    - operation:\n        methods:\n"
        "        - GET\n        - POST\n        paths:\n        - /api/*\n        ports:\n        - '8080'\n"
    )
    for version in ("v1", "v2"):
        yield (
            f"apiVersion: apps/v1\nkind: Deployment\n{head.replace(name, f'{name}-{version}')}"
            f"spec:\n  selector:\n    matchLabels:\n      app: {name}\n      version: {version}\n  template:\n"
            f"    metadata:\n      labels:\n        app: {name}\n        version: {version}\n    spec:\n"
            f"      serviceAccountName: {name}\n      containers:\n      - name: app\n        image: app:1\n"
            "        ports:\n        - containerPort: 8080\n"
        )


def resource(version: str, kind: str, name: str, namespace: str, spec: object) -> str:
    """A document in the style of ``service_documents``, with a line for each field or item of its spec."""
    assert isinstance(spec, dict)
    lines = [f"apiVersion: {version}", f"kind: {kind}", f"metadata:\n  name: {name}\n  namespace: {namespace}", "spec:"]
    for field, value in spec.items():
        if isinstance(value, list):
            lines += [f"  {field}:", *(f"  - {json.dumps(item)}" for item in value)]
        else:
            lines.append(f"  {field}: {json.dumps(value)}")
    return "\n".join(lines) + "\n"


@attrs.frozen
class Inputs:
    """The inputs of one shape and size. The seed selects the order of the services, and the one that rows ask about."""

    shape: Shape
    size: int
    seed: int

    @property
    def services(self) -> int:
        """The number of services."""
        return OTHER_SERVICES if self.shape.grows_one_service else self.size

    @property
    def target(self) -> int:
        """The service of the rows that work on one resource."""
        return random.Random(self.seed).randrange(self.services)

    def namespace(self, number: int) -> str:
        """The namespace of a service."""
        return f"ns{number % self.shape.namespaces}"

    def name(self, number: int) -> str:
        """The name of a service."""
        return "web" if self.shape.has_same_names else f"svc{number}"

    def host(self, number: int) -> str:
        """The full name of a service."""
        return f"{self.name(number)}.{self.namespace(number)}.svc.cluster.local"

    def caller(self, number: int) -> str:
        """The identity that may call a service."""
        return f"cluster.local/ns/{self.namespace(number)}/sa/svc{number + 1}"

    def resources(self, number: int) -> list[str]:
        """The documents of a service. The second is its VirtualService."""
        name, namespace = self.name(number), self.namespace(number)
        written = service_documents(number, usual=True, namespaces=self.shape.namespaces)
        texts = [re.sub(rf"svc{number}\b(?!\.example)", name, text) for text in written]
        if self.shape.grows_one_service and number == self.target:
            texts[1:3] = self._many_subsets(name, namespace)
        labels = {"app": name, "version": "v1"}
        # No proxy of the benchmark sends a request.
        address = f"127.1.{number // 250}.{number % 250 + 1}"
        workload = {"address": address, "labels": labels, "serviceAccount": name}
        texts.append(resource(ISTIO, "WorkloadEntry", name, namespace, workload))
        if self.shape.has_sites:
            routes = [{"route": [{"destination": {"host": name, "port": {"number": 8080}}}]}]
            site = {"hosts": [f"{name}.localhost"], "gateways": ["istio-system/public"], "http": routes}
            texts.append(resource(ISTIO, "VirtualService", f"{name}-site", namespace, site))
        return texts

    def _many_subsets(self, name: str, namespace: str) -> Iterator[str]:
        routes = [
            {
                "match": [{"uri": {"exact": f"/api/part-{n}"}}],
                "route": [{"destination": {"host": name, "subset": f"s{n}"}}],
            }
            for n in range(self.size)
        ]
        rest = {"timeout": "5s", "route": [{"destination": {"host": name, "subset": "s0"}}]}
        yield resource(ISTIO, "VirtualService", name, namespace, {"hosts": [name], "http": [*routes, rest]})
        subsets = [{"name": f"s{n}", "labels": {"version": "v1"}} for n in range(self.size)]
        yield resource(ISTIO, "DestinationRule", name, namespace, {"host": name, "subsets": subsets})

    def calls(self) -> Iterator[tuple[int, str]]:
        """The service and the path of each kind of calls."""
        for number in range(self.services):
            paths = self.size if self.shape.grows_one_service and number == self.target else PATHS
            yield from ((number, f"/api/part-{part}") for part in range(paths))

    def write(self, folder: Path) -> None:
        """Write the store, and the files that the rows name."""
        self._write_store(folder / "store")
        route = self.resources(self.target)[1]
        (folder / "route.yaml").write_text(route.replace("5s", "6s"))
        (folder / "new.yaml").write_text(self.new_entry(0))
        (folder / "first-on-port.yaml").write_text(self.new_entry(0, port=80))
        self._write_release(folder)
        (folder / "all-new.yaml").write_text("---\n".join(map(self.new_entry, range(1, self.size + 1))))
        deployments = (self.resources(number)[4] for number in range(self.services))
        (folder / "deployments.yaml").write_text("---\n".join(deployments))
        (folder / "mixer.yaml").write_text("---\n".join(map(self._mixer_rule, range(self.size))))
        (folder / "compose.yaml").write_text(json.dumps(self._compose_project()))
        (folder / "cases.yaml").write_text(json.dumps(self._mesh_test()))
        (folder / "access.log").write_text("".join(self._access_log()))
        self._write_records(folder)

    def _write_release(self, folder: Path) -> None:
        """A service with a Rollout, its next version, and a policy in dry run."""

        def instance(version: int) -> str:
            spec = {"address": f"127.2.1.{version}", "labels": {"app": "shop", "version": f"v{version}"}}
            return resource(ISTIO, "WorkloadEntry", f"shop-v{version}", "default", spec)

        ports = [{"name": "http", "port": 8080}]
        service = resource("v1", "Service", "shop", "default", {"selector": {"app": "shop"}, "ports": ports})
        rollout = resource("meshd.dev/v1", "Rollout", "shop", "default", {"service": "shop", "manualStart": True})
        (folder / "release.yaml").write_text("---\n".join((service, rollout, instance(1))))
        (folder / "candidate.yaml").write_text(instance(2))
        spec = {"selector": {"matchLabels": {"app": "probe"}}, "rules": [{}]}
        policy = resource("security.istio.io/v1", "AuthorizationPolicy", "proposed", "default", spec)
        annotations = json.dumps({"istio.io/dry-run": "true", "meshd.dev/proposed": "true"})
        (folder / "dry-run.yaml").write_text(policy.replace("\nspec:", f"\n  annotations: {annotations}\nspec:"))

    def _write_store(self, store: Path) -> None:
        numbers = list(range(self.services))
        random.Random(self.seed).shuffle(numbers)
        files: dict[str, Iterable[str]] = {"common.yaml": self._common()}
        if step := self.shape.services_per_file:
            for start in range(0, len(numbers), step):
                files[f"services-{start}.yaml"] = chain(*map(self.resources, numbers[start : start + step]))
        else:
            for text in chain(*map(self.resources, numbers)):
                kind, _, name, namespace = (line.rpartition(" ")[2] for line in text.split("\n")[1:5])
                files[f"applied/{namespace}/{kind}-{name}.yaml"] = [text]
        for name, texts in files.items():
            (store / name).parent.mkdir(parents=True, exist_ok=True)
            (store / name).write_text("---\n".join(texts))

    def _common(self) -> Iterator[str]:
        selector = {"istio": "ingressgateway"}
        quota = {"selector": {"matchLabels": selector}, "amount": 1000, "per": "day"}
        yield resource("meshd.dev/v1", "Quota", "plans", "istio-system", quota)
        if self.shape.has_sites:
            server = {"port": {"number": 80, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
            yield resource(ISTIO, "Gateway", "public", "istio-system", {"selector": selector, "servers": [server]})

    def new_entry(self, number: int, port: int = 8080) -> str:
        """A resource that the store does not have."""
        ports = [{"number": port, "name": "http", "protocol": "HTTP"}]
        spec = {"hosts": [f"new{number}.example"], "resolution": "STATIC", "ports": ports}
        return resource(
            ISTIO, "ServiceEntry", f"new{number}", "default", spec | {"endpoints": [{"address": "127.2.0.1"}]}
        )

    def _mixer_rule(self, number: int) -> str:
        version, name, namespace = "config.istio.io/v1alpha2", f"deny{number}", self.namespace(number)
        match = f'destination.labels["app"] == "svc{number}" && request.path == "/admin"'
        specs = {
            "handler": {"compiledAdapter": "denier", "params": {"status": {"code": 7}}},
            "instance": {"compiledTemplate": "checknothing"},
            "rule": {"match": match, "actions": [{"handler": name, "instances": [name]}]},
        }
        return "---\n".join(resource(version, kind, name, namespace, spec) for kind, spec in specs.items())

    def _compose_project(self) -> object:
        services = {f"svc{number}": {"image": "app:1", "expose": [8080]} for number in range(self.size)}
        return {"name": "shop", "services": services}

    def _mesh_test(self) -> object:
        """Two workloads, and a case for each tenth service."""
        call = {"from": "client", "call": "GET http://server/", "expect": {"status": 200}}
        cases = [{"name": f"case {number}", **call} for number in range(max(1, self.size // 10))]
        body = {"config": ["store"], "services": {"client": 200, "server": 200}, "cases": cases}
        return {"apiVersion": "meshd.dev/v1", "kind": "MeshTest", **body}

    def _access_log(self) -> Iterator[str]:
        now = datetime.now(UTC).isoformat()
        for number, path in self.calls():
            address = f"127.1.{number // 250}.{number % 250 + 1}:8080"
            entry = {
                "start_time": now,
                "method": "GET",
                "path": path,
                "response_code": 200,
                "duration": 5,
                "authority": f"{self.host(number)}:8080",
                "upstream_cluster": "inbound|8080||",
                "downstream_local_address": address,
                "downstream_remote_address": "127.3.0.1:40000",
                "downstream_peer_uri_san": f"spiffe://{self.caller(number)}",
            }
            yield json.dumps(entry) + "\n"

    def _write_records(self, folder: Path) -> None:
        """The same calls as `meshd propose record` prints them, and as a control plane keeps them."""
        now = time.time()
        kinds = [CallKind(self.host(n), 8080, self.caller(n), "GET", path, status=200) for n, path in self.calls()]
        recorded = (RecordedCalls(kind, 100, now - 60, now, (5.0,), (100,)) for kind in kinds)
        (folder / "calls.jsonl").write_bytes(b"\n".join(map(encode, recorded)))
        saved = (SavedCalls(kind, now - 60, now, (int(now // HOUR), 100), (5.0,), (100,)) for kind in kinds)
        (folder / "state").mkdir(mode=0o700)
        (folder / "state" / "calls.jsonl").touch(0o600)
        (folder / "state" / "calls.jsonl").write_bytes(b"\n".join(map(encode, saved)))

"""Random resources, and a small mesh that changes at random. Their few names make them refer to each other."""

from __future__ import annotations

import json
from random import Random
from typing import Any

import attrs
import yaml

from meshd.analysis.explain.request import ExplainRequest, RequestOptions
from meshd.config.documents.source import REGISTRY_RANK, SourceSet, read_entries
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.sources.instances import CONSUL, Instance, service_documents
from meshd.control.sources.sidecars import workloads
from meshd.protocol.messages.proxy import Registration
from tests.support.builders.documents import LOADER
from tests.support.builders.resources import manifest

ISTIO = "networking.istio.io/v1"
GATEWAY_API = "gateway.networking.k8s.io/v1"


def random_resource(random, oddness):
    """A service or a rule. ``oddness`` is the chance of each property that ties it to other hosts."""
    pick = random.choice

    def usually(value, *others):
        return pick(others) if random.random() < oddness else value

    def host():
        name = pick("abcdef")
        odd = ("*.example", "*.default.svc.cluster.local", f"{name}.default", f"{name.upper()}.example", "10.96.0.1")
        return usually(pick((name, name, f"{name}.default.svc.cluster.local", f"{name}.example")), *odd)

    def ports():
        return [
            (each, usually("http", "tcp", "tls", "grpc", "x"))
            for each in random.sample((80, 8080, 9090), pick((1, 1, 2)))
        ]

    name, namespace, export = pick("abcdef"), pick(("default", "default", "other")), usually({}, {"exportTo": ["."]})
    address = usually(f"10.{96 + len(namespace)}.0.{ord(name)}", "10.96.0.1", "10.0.0.2")
    service = {
        "selector": {"app": name},
        "ports": [{"port": number, "name": f"{kind}-{number}"} for number, kind in ports()],
    }
    service |= usually(
        {"clusterIP": address}, {}, {"clusterIP": "None"}, {"type": "ExternalName", "externalName": host()}
    )
    entry = {
        "hosts": [usually(f"{name}.example", host(), name)],
        "ports": [{"number": number, "name": f"p{number}", "protocol": kind.upper()} for number, kind in ports()],
        "resolution": pick(("DNS", "NONE")),
        **usually({}, {"addresses": [address]}),
    }
    route = {"route": [{"destination": {"host": host(), **pick(({}, {"subset": "v1"}))}}]}
    http = route | {"timeout": pick(("1s", "2s"))} | usually({}, {"match": [{"port": 8080}]})
    routes = {"hosts": [host() for _ in range(pick((1, 1, 2)))], **usually({"http": [http]}, {"tcp": [route]})}
    policy = pick(({}, {"loadBalancer": {"consistentHash": {"useSourceIp": True}}}, {"outlierDetection": {}}))
    rule = {"host": host(), "trafficPolicy": policy, "subsets": [{"name": pick(("v1", "v2")), "labels": {"v": "1"}}]}
    server = {"port": {"number": 80, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
    api, kind, spec = pick(
        (
            ("v1", "Service", service),
            ("v1", "Service", service),
            (ISTIO, "ServiceEntry", entry | export),
            (ISTIO, "VirtualService", routes | export),
            (ISTIO, "VirtualService", routes | {"gateways": pick((["a"], ["a", "mesh"]))}),
            (ISTIO, "DestinationRule", rule | export),
            (ISTIO, "WorkloadEntry", {"address": f"10.0.0.{pick('123')}", "labels": {"app": name, "v": pick("12")}}),
        )
    )
    if random.random() < 0.04:
        name, sidecar = "a", {"egress": [{"hosts": ["./*"]}]}
        kind, spec = pick(
            (("Gateway", {"selector": {"istio": "ingressgateway"}, "servers": [server]}),) * 2 + (("Sidecar", sidecar),)
        )
        api = ISTIO
    return json.dumps(
        {"apiVersion": api, "kind": kind, "metadata": {"name": name, "namespace": namespace}, "spec": spec}
    )


def random_published(random, oddness):
    """A resource for gateways, or a Sidecar. ``oddness`` as in ``random_resource``."""
    pick = random.choice

    def usually(value, *others):
        return pick(others) if random.random() < oddness else value

    def host():
        return usually(f"{pick('abcdef')}.example", "*.example", "*", "A.example")

    def server(number):
        port = {"number": number, "name": f"p{number}", "protocol": "HTTP" if number == 80 else "HTTPS"}
        tls = {"mode": "SIMPLE", "credentialName": "c"} if number == 443 else pick((None, {"httpsRedirect": True}))
        return {"port": port, "hosts": pick((["*"], ["*.example"], [host(), host()])), **({"tls": tls} if tls else {})}

    name, namespace, backend, port = pick("abcdef"), usually("default", "other"), pick("abcdef"), pick((80, 8080))
    target = [{"destination": {"host": backend, "port": {"number": port}, **pick(({}, {"subset": "v1"}))}}]
    http = {"route": target, "timeout": pick(("1s", "2s")), **pick(({}, {"match": [{"uri": {"prefix": "/a"}}]}))}
    routes = usually({"http": [http]}, {"tcp": [{"route": target}]}, {"http": [http | {"match": [{"port": 443}]}]})
    routes |= {"hosts": [host() for _ in range(pick((1, 1, 2)))], "gateways": pick((["default/a"], ["a", "b"]))}
    gateway = {"selector": {"istio": "ingressgateway"}, "servers": [server(80), server(443)][: pick((1, 2))]}
    listeners = [
        {"name": f"l{at}", "port": 80, "protocol": "HTTP", **({"hostname": "*.example"} if at else {})}
        | {"allowedRoutes": {"namespaces": pick(({"from": "All"}, {"from": "Selector", "selector": {}}))}}
        for at in range(pick((1, 2)))
    ]
    parents = ({"name": "g", "namespace": "default"},) * 3 + ({"name": name, "kind": "Service", "group": ""},)
    parents += ({"name": name, "kind": "ServiceEntry", "group": "networking.istio.io"},)
    rule = {"backendRefs": [{"name": backend, "port": port}], "timeouts": {"request": pick(("1s", "2s"))}}
    route = {"parentRefs": [pick(parents)], "hostnames": [host().lower().replace("*", "*.b", 1)], "rules": [rule]}
    service = {"name": backend, "port": pick(({"number": port}, {"name": f"http-{port}"}))}
    paths = [{"path": pick(("/", "/a")), "pathType": "Prefix", "backend": {"service": service}}]
    ingress = {"rules": [{**usually({"host": f"{name}.example"}, {}, {"host": "*.example"}), "http": {"paths": paths}}]}
    imported = ("./*", "*/*", "default/*", "*/*.example", f"*/{name}.default.svc.cluster.local", "~other/*")
    api, kind, name, spec = pick(
        (
            *((ISTIO, "VirtualService", f"{name}2", routes),) * 6,
            (ISTIO, "Gateway", pick("aab"), gateway),
            (GATEWAY_API, "Gateway", "g", {"gatewayClassName": "istio", "listeners": listeners}),
            *((GATEWAY_API, "HTTPRoute", name, route),) * 3,
            *(("networking.k8s.io/v1", "Ingress", pick("abc"), ingress),) * 2,
            (ISTIO, "Sidecar", "a", {"egress": [{"hosts": random.sample(imported, pick((1, 2)))}]}),
        )
    )
    annotations = {"kubernetes.io/ingress.class": "istio"} if kind == "Ingress" else {}
    metadata = {"name": name, "namespace": namespace, "annotations": annotations}
    return json.dumps({"apiVersion": api, "kind": kind, "metadata": metadata, "spec": spec})


def random_ingress(random, oddness, class_name):
    """An Ingress, or a resource that it reads. ``oddness`` as in ``random_resource``."""
    pick = random.choice

    def usually(value, *others):
        return pick(others) if random.random() < oddness else value

    def host():
        return usually(f"{pick('abcdefghijkl')}.example", "*.example", "", f"www.{pick('abc')}.example")

    def rule(name):
        service = {"name": pick("abcdef"), "port": pick(({"number": 80}, {"number": 8080}, {"name": "http-80"}))}
        paths = [{"path": pick(("/", "/a")), "pathType": "Prefix", "backend": {"service": service}}]
        return {**({"host": name} if name else {}), "http": {"paths": paths}}

    hosts = [host() for _ in range(pick((1, 1, 1, 2)))]
    tls = pick(({}, {"tls": [{"hosts": list(filter(None, hosts)), "secretName": pick("abc")}]}))
    choices = (
        {"auth-url": f"http://{pick('abc')}.{pick(('example', 'default.svc.cluster.local'))}/a"},
        {"auth-type": "basic", "auth-secret": pick("abc")},
        {"auth-tls-secret": f"default/{pick('abc')}"},
        {"server-alias": host()},
        {"from-to-www-redirect": "true"},
        {"canary": "true", "canary-weight": "10"},
        {"default-backend": pick("abcdef"), "custom-http-errors": "404"},
        {"proxy-connect-timeout": pick("123")},
        {"custom-headers": "headers"},
        {"enable-modsecurity": "true"},
        usually({}, {"ssl-passthrough": "true"}),
    )
    chosen = [each for some in random.sample(choices, pick((0, 1, 2))) for each in some.items()]
    annotations = {f"nginx.ingress.kubernetes.io/{name}": value for name, value in chosen if class_name == "nginx"}
    ingress = manifest(
        "Ingress",
        pick("abcdefghijklmnop"),
        {"rules": list(map(rule, hosts)), **tls},
        annotations=annotations | {"kubernetes.io/ingress.class": usually(class_name, "istio", "nginx")},
    )
    keys = random.sample(("tls.crt", "ca.crt", "ca.crl", "auth"), 2)
    secret = {"kind": "Secret", "metadata": {"name": pick("abc")}, "stringData": dict.fromkeys(keys, pick("xy"))}
    settings = {"global-allowed-response-headers": "a", **pick(({}, {"hsts": "false"}, {"custom-http-errors": "503"}))}
    namespace, name, data = pick(
        (
            ("ingress-nginx", "ingress-nginx-controller", settings),
            ("ingress-nginx", "tcp-services", {pick(("22", "23")): f"default/{pick('abc')}:http-80::PROXY"}),
            ("default", "headers", {"a": pick("xy")}),
        )
    )
    config_map = {"kind": "ConfigMap", "metadata": {"name": name, "namespace": namespace}, "data": data}
    return json.dumps({"apiVersion": "v1"} | pick((*(ingress,) * 8, secret, secret, config_map)))


NAMES = ("a", "b", "c")
ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3", "127.0.0.1")
PORTS = (8080, 9090)
FILES = ("one.yaml", "two.yaml", "inner/three.yaml")

SCOPES = (
    ProxyAttributes(namespace="default", labels=(("app", "a"),), address="10.0.0.1", app_ports=(8080,)),
    ProxyAttributes(namespace="other", labels=(("topology.istio.io/cluster", "far"),), address="10.0.0.2"),
    ProxyAttributes("gateway", "default", labels=(("istio", "ingressgateway"),)),
)


def resource(api: str, kind: str, name: str, labels: dict[str, str] | None = None, **body: Any) -> dict[str, Any]:
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name, "labels": labels or {}}, **body}


class RandomMesh:
    """The content of a store, another cluster, the registrations and a Consul catalog."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.files: dict[str, dict[tuple[str, str], str]] = {name: {} for name in FILES}
        self._far: dict[tuple[str, str], Any] = {}
        self._sidecars: dict[int, workloads.Workload] = {}
        self._instances: dict[int, Instance] = {}
        self._registered = workloads.RegisteredEntries()
        self._has_clusters = seed % 3 == 0
        for _ in range(12):
            self._edit(self._rule())

    def change(self) -> None:
        """Change one resource, usually one with endpoints."""
        pick = self.random.choice
        match pick(("endpoints",) * 5 + ("rule", "unusual", "sidecar", "sidecar", "instance", "far")):
            case "endpoints":
                self._edit(self._endpoints())
            case "rule":
                self._edit(self._rule())
            case "unusual":
                self._edit(self.unusual())
            case "sidecar":
                self._set(self._sidecars, (number := pick(range(4))), self._sidecar(number))
            case "instance":
                number, problem = pick(range(3)), pick(("", "", "down"))
                self._set(
                    self._instances, number, Instance("db", f"i{number}", "n", pick(ADDRESSES), 8080, problem=problem)
                )
            case "far" if self._has_clusters:
                value = pick((self._service, self._pod, self._slice))(pick(NAMES))
                if value["kind"] != "Service":
                    value["metadata"]["name"] += ".far"
                (entry,) = read_entries(LOADER, yaml.safe_dump(value), f"kubernetes://{value['kind']}", REGISTRY_RANK)
                assert entry.document is not None
                self._set(
                    self._far, _key(value), attrs.evolve(entry, document=attrs.evolve(entry.document, cluster="far"))
                )

    def text(self, file: str) -> str:
        """The content of a file of the store."""
        return "---\n".join(self.files[file].values()) or "# nothing\n"

    def other_sources(self, *, anew: bool = False) -> tuple[SourceSet, ...]:
        """The sets of all sources but the store. ``anew``: without the results of earlier calls."""
        registered = (workloads.RegisteredEntries() if anew else self._registered).of(self._sidecars.values())
        instances = service_documents(CONSUL, "consul://here", [each for _, each in sorted(self._instances.items())])
        return (
            SourceSet("cluster far", tuple(self._far.values())),
            SourceSet.of("consul", instances),
            SourceSet("registrations", registered),
        )

    def _set(self, known: dict[Any, Any], key: object, value: object) -> None:
        if self.random.random() < 0.25:
            known.pop(key, None)
        else:
            known[key] = value

    def _edit(self, value: dict[str, Any]) -> None:
        chance, key = self.random.random(), _key(value)
        # Most resources stay in one file; the others are then defined twice.
        file = self.random.choice(FILES) if chance < 0.05 else FILES[len("".join(key)) % len(FILES)]
        text = yaml.safe_dump({**value, "typo": 1, "spec": 7} if 0.05 <= chance < 0.09 else value)
        if 0.09 <= chance < 0.12:
            key = (key[0], "again")
        self._set(self.files[file], key, text)
        self.files[file].pop(("", "syntax"), None)
        if chance > 0.98:
            self.files[file]["", "syntax"] = "a: [\n"
            self.files[file].pop(key, None)

    def _some(self, make: Any) -> list[Any]:
        return [make() for _ in range(self.random.randrange(3))]

    def _workload(self) -> dict[str, Any]:
        pick = self.random.choice
        return {
            "address": pick(ADDRESSES),
            "labels": {"app": pick(NAMES), "version": pick(("v1", "v2"))},
            **pick(({}, {}, {"serviceAccount": pick(NAMES)}, {"locality": pick(("eu/a", "us/b"))})),
        }

    def _endpoints(self) -> dict[str, Any]:
        pick, name = self.random.choice, self.random.choice(NAMES)
        addresses = [{"ip": each} for each in self._some(lambda: pick(ADDRESSES))]
        return pick(
            (
                resource(ISTIO, "WorkloadEntry", name + pick("12"), spec=self._workload()),
                self._entry(f"inline-{name}", [f"{name}.example"], endpoints=self._some(self._workload)),
                resource("v1", "Endpoints", name, subsets=[{"addresses": addresses, "ports": [{"port": 8080}]}]),
                self._pod(name),
                self._slice(name),
            )
        )

    def _pod(self, name: str) -> dict[str, Any]:
        pick = self.random.choice
        labels = {"app": name, **pick(({}, {"security.istio.io/tlsMode": "istio"}))}
        status = {
            "podIP": pick(ADDRESSES),
            "conditions": [{"type": "Ready", "status": pick(("True", "True", "False"))}],
        }
        spec = {"serviceAccountName": name, "nodeName": pick(NAMES)}
        return resource("v1", "Pod", name + pick("12"), labels, spec=spec, status=status)

    def _slice(self, name: str) -> dict[str, Any]:
        pick = self.random.choice
        endpoints = self._some(
            lambda: {
                "addresses": [pick(ADDRESSES)],
                "hostname": pick(NAMES),
                **pick(({}, {"targetRef": {"kind": "Pod", "name": name + pick(("1", "2", "1.far"))}})),
            }
        )
        body = {"addressType": "IPv4", "endpoints": endpoints, "ports": [{"port": 8080}]}
        return resource(
            "discovery.k8s.io/v1", "EndpointSlice", name + pick("12"), {"kubernetes.io/service-name": name}, **body
        )

    def _service(self, name: str) -> dict[str, Any]:
        pick = self.random.choice
        port = {"port": 8080, "name": pick(("http", "http", "tcp"))}
        address = pick(("None", f"10.96.0.{NAMES.index(name) + 1}", f"10.96.1.{NAMES.index(name) + 1}"))
        return resource("v1", "Service", name, spec={"selector": {"app": name}, "ports": [port], "clusterIP": address})

    def _entry(self, name: str, hosts: list[str], resolution: str = "STATIC", **more: Any) -> dict[str, Any]:
        ports = [{"number": 8080, "name": "http", "protocol": "HTTP"}]
        spec = {"hosts": hosts, "ports": ports, "resolution": resolution, "location": "MESH_INTERNAL", **more}
        return resource(ISTIO, "ServiceEntry", name, spec=spec)

    def _rule(self) -> dict[str, Any]:
        pick, name = self.random.choice, self.random.choice(NAMES)
        host = pick((name, name, f"{name}.example"))
        policy = pick(({}, {"outlierDetection": {"consecutive5xxErrors": 3}}))
        rule = {"host": host, "trafficPolicy": policy, "subsets": [{"name": "v1", "labels": {"version": "v1"}}]}
        routes = [{"timeout": pick(("1s", "2s")), "route": [{"destination": {"host": host}}]}]
        server = {"port": {"number": 80, "name": "http", "protocol": "HTTP"}, "hosts": ["*"]}
        group = {"metadata": {"labels": {"app": name}}, "template": {"serviceAccount": pick(NAMES)}}
        # meshd cannot carry out this patch, so it closes the cluster.
        match = {"cluster": {"service": f"{name}.default.svc.cluster.local"}}
        value = {"transport_socket": {"name": "unknown"}}
        patch = {"applyTo": "CLUSTER", "match": match, "patch": {"operation": "MERGE", "value": value}}
        hosts = [f"{name}.example", pick((f"{name}.default.svc.cluster.local", "other.example"))]
        return pick(
            (
                self._service(name),
                self._service(name),
                self._service(name),
                self._entry(name, hosts, pick(("STATIC", "NONE")), workloadSelector={"labels": {"app": name}}),
                resource(ISTIO, "DestinationRule", name, spec=rule),
                resource(
                    ISTIO, "VirtualService", name, spec={"hosts": [host], "gateways": ["mesh", "g"], "http": routes}
                ),
                resource(ISTIO, "Gateway", "g", spec={"selector": {"istio": "ingressgateway"}, "servers": [server]}),
                resource(ISTIO, "WorkloadGroup", name, spec=group),
                resource("v1", "Node", name, {"topology.kubernetes.io/region": pick(("eu", "us"))}),
                resource("networking.istio.io/v1alpha3", "EnvoyFilter", "patch", spec={"configPatches": [patch]}),
            )
        )

    def usual(self) -> dict[str, Any]:
        """A resource of the kinds that most changes have."""
        return self.random.choice((self._rule, self._endpoints))()

    def unusual(self) -> dict[str, Any]:
        """A resource with wildcards, limited visibility or mistakes, in one of several namespaces."""
        pick, name = self.random.choice, self.random.choice(NAMES)
        if self.random.random() < 0.3:
            return json.loads(random_published(self.random, 0.2))

        def host() -> str:
            own = pick(NAMES)
            return pick((own, own, f"{own}.default.svc.cluster.local", f"{own}.example", "*.example", "*.local"))

        export = pick(({}, {}, {"exportTo": ["."]}))
        target = {"destination": {"host": host().replace("*", "a"), **pick(({}, {"subset": pick(("v1", "v2"))}))}}
        http = pick(({"route": [target], "timeout": pick(("1s", "9s"))},) * 3 + ({"delegate": {"name": "a2"}},))
        routes = pick(({"http": [http]}, {"http": [http]}, {"tcp": [{"route": [target]}]}))
        bound = pick(({"hosts": [host()]},) * 3 + ({"hosts": [host()], "gateways": ["default/g"]},) * 2 + ({},))
        tls, pool = {"mode": pick(("DISABLE", "SIMPLE"))}, {"tcp": {"connectTimeout": "5s"}}
        subsets = [{"name": pick(("v1", "v2")), "labels": {"version": pick(("v1", "v2"))}}]
        rule = {"host": host(), "subsets": subsets, "trafficPolicy": pick(({"tls": tls}, {"connectionPool": pool}))}
        port = {"number": pick(PORTS), "name": "p", "protocol": pick(("TCP", "TLS", "HTTP"))}
        entry = {"hosts": [host()], "ports": [port], **pick(({}, {"addresses": ["10.96.0.1"]}))}
        ports = [{"port": port["number"], "name": port["protocol"].lower(), "targetPort": pick(PORTS)}]
        selector = pick(({}, {"selector": {"matchLabels": {"app": name}}}))
        access = pick(({"to": [{"operation": {"methods": ["GET"]}}]}, {"from": [{"source": {"namespaces": ["x"]}}]}))
        server = {"port": port | {"protocol": pick(("TCP", "HTTP"))}, "hosts": [pick(("*", "*.example", "a.example"))]}
        mode, security = pick(("STRICT", "PERMISSIVE")), "security.istio.io/v1"
        value = pick(
            (
                resource(ISTIO, "VirtualService", name + pick("12"), spec=routes | bound | export),
                resource(ISTIO, "VirtualService", name + pick("12"), spec=routes | bound | export),
                resource(ISTIO, "DestinationRule", name + pick("12"), spec=rule | export),
                resource(ISTIO, "ServiceEntry", name + pick("12"), spec=entry | export),
                resource("v1", "Service", name, spec={"selector": {"app": name}, "ports": ports}),
                resource(security, "AuthorizationPolicy", name, spec=selector | {"rules": [access]}),
                resource(security, "PeerAuthentication", name, spec=selector | {"mtls": {"mode": mode}}),
                resource(ISTIO, "Gateway", "g", spec={"selector": {"istio": "ingressgateway"}, "servers": [server]}),
                resource(ISTIO, "Sidecar", "s", spec={"egress": [{"hosts": [pick(("./*", "*/*.example"))]}]}),
            )
        )
        value["metadata"]["namespace"] = pick(("default", "default", "default", "other", "istio-system"))
        if self.random.random() < 0.1:
            value["metadata"]["annotations"] = {"galley.istio.io/analyze-suppress": "*"}
        return value

    def _sidecar(self, number: int) -> workloads.Workload:
        pick, name = self.random.choice, NAMES[number % len(NAMES)]
        problem = pick(("", "", "its probe fails"))
        registration = Registration(
            service=name,
            address=pick(ADDRESSES),
            inbound_port=15006,
            app_port=pick((8080, *PORTS)),
            healthy=not problem,
            problem=problem,
            group=pick(("", "", name)),
        )
        return workloads.Workload("default", name, f"{name}.host{number}.1", registration, silent=pick(range(6)) == 0)


def _key(value: dict[str, Any]) -> tuple[str, str]:
    return value["kind"], value["metadata"]["name"]


EDIT_SCOPES = (
    ProxyAttributes(namespace="default", labels=(("app", "a"),), address="10.0.0.1", app_ports=(8080,)),
    ProxyAttributes(namespace="other"),
    ProxyAttributes("gateway", "default", labels=(("istio", "ingressgateway"),)),
)

RANDOM_RULES_BASE = """
apiVersion: v1
kind: Service
metadata: {name: reviews}
spec:
  selector: {app: reviews}
  ports: [{name: http, port: 80, targetPort: 9080}]
---
apiVersion: v1
kind: Service
metadata: {name: ratings}
spec:
  selector: {app: ratings}
  ports: [{name: http, port: 80, targetPort: 9080}]
"""
PATHS = ("/", "/a", "/a/b", "/a/b/../c", "/b?x=1", "//a", "/%61")
PEOPLE = ("", "alice", "bob")


@attrs.frozen
class RandomRules:
    """Documents and requests by chance, each as good as another."""

    rng: Random

    def any(self, *choices: Any) -> Any:
        return self.rng.choice(choices)

    def match(self) -> dict[str, Any]:
        found: dict[str, Any] = {}
        if self.any(True, False):
            found["uri"] = self.any({"prefix": "/a"}, {"exact": "/a/c"}, {"regex": "/a/.*"}, {"prefix": "/b"})
        if self.any(True, False):
            found["headers"] = {"end-user": self.any({"exact": "alice"}, {"prefix": "b"}, {"regex": ".+"})}
        if self.any(True, False, False):
            found["method"] = {"exact": self.any("GET", "POST")}
        if self.any(True, False, False):
            found["withoutHeaders"] = {"end-user": {"exact": "bob"}}
        if self.any(True, False, False):
            found["queryParams"] = {"x": {"exact": "1"}}
        return found or {"uri": {"prefix": "/"}}

    def destination(self) -> dict[str, Any]:
        subset = self.any("v1", "v1", "v2", "v2", "nobody", "missing")
        return {"host": "reviews", "subset": subset}

    def rule(self) -> dict[str, Any]:
        rule: dict[str, Any] = {"match": [self.match() for _ in range(self.any(1, 2))]} if self.any(1, 1, 0) else {}
        kind = self.any("route", "route", "route", "weights", "redirect", "answer", "abort")
        if kind == "redirect":
            return rule | {"redirect": {"uri": "/elsewhere", "authority": self.any("other.example", "")}}
        if kind == "answer":
            return rule | {"directResponse": {"status": 202, "body": {"string": "here"}}}
        if kind == "weights":
            low = self.any(0, 30)
            routes = [({"host": "reviews", "subset": "v1"}, low), ({"host": "reviews", "subset": "v2"}, 100 - low)]
            return rule | {"route": [{"destination": to, "weight": weight} for to, weight in routes]}
        rule["route"] = [{"destination": self.destination()}]
        if kind == "abort":
            return rule | {"fault": {"abort": {"percentage": {"value": self.any(0, 100)}, "httpStatus": 418}}}
        if self.any(True, False):
            rule["rewrite"] = {"uri": self.any("/new", "/"), "authority": self.any("", "new.example")}
        if self.any(True, False):
            rule["headers"] = {"request": {"set": {"x-set": "%PROTOCOL%"}, "remove": ["end-user"]}}
        return rule

    def policy(self) -> dict[str, Any]:
        rules = [
            {
                "to": [{"operation": {self.any("methods", "notMethods"): ["GET"]}}],
                **(
                    {"from": [{"source": {"principals": [self.any("*/sa/productpage", "*/sa/web")]}}]}
                    if self.any(1, 0)
                    else {}
                ),
            },
            {"to": [{"operation": {"paths": [self.any("/a*", "/new", "*/c")]}}]},
            {"when": [{"key": "request.headers[x-set]", "notValues": ["HTTP/1.1"]}]},
        ]
        spec = {"action": self.any("ALLOW", "ALLOW", "DENY"), "rules": [self.any(*rules), self.any(*rules)]}
        return manifest("AuthorizationPolicy", "who", spec, namespace="default")

    def documents(self) -> list[dict[str, Any]]:
        tls = self.any(None, None, {"mode": "DISABLE"}, {"mode": "ISTIO_MUTUAL"})
        subsets = [{"name": name, "labels": {"version": name}} for name in ("v1", "v2", "nobody")]
        found = [
            manifest("VirtualService", "reviews", self.virtual_service(), namespace="default"),
            manifest(
                "DestinationRule",
                "reviews",
                {"host": "reviews", "subsets": subsets, **({"trafficPolicy": {"tls": tls}} if tls else {})},
                namespace="default",
            ),
        ]
        mode = self.any("", "STRICT", "PERMISSIVE", "DISABLE")
        if mode:
            found.append(manifest("PeerAuthentication", "how", {"mtls": {"mode": mode}}, namespace="default"))
        if self.any(True, False):
            found.append(self.policy())
        return found

    def virtual_service(self) -> dict[str, Any]:
        return {"hosts": ["reviews"], "http": [self.rule() for _ in range(self.any(1, 2, 3))]}

    def request(self) -> ExplainRequest:
        user = self.any(*PEOPLE)
        headers = (("end-user", user),) if user else ()
        path = self.any(*PATHS)
        host = self.any("reviews", "reviews", "reviews", "reviews.default", "ratings")
        return ExplainRequest(
            self.any("GET", "POST"), f"http://{host}{path}", "default/productpage", options=RequestOptions(headers)
        )

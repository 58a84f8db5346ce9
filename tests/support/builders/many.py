"""Meshes with any number of resources of one kind, for the tests and benchmarks of a cold start."""

from __future__ import annotations

import base64
import functools
import itertools
from collections.abc import Iterator
from string import Template

import attrs

from tests.support.builders.pki import DAY, STARTED, make_ca, rsa_keys

ROOT = make_ca("Web Root")
ISSUER = ROOT.intermediate("Web Issuer")


_KEYS = rsa_keys()


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@functools.cache
def secret_data(number: int, version: int) -> str:
    """The data of a Secret for the host ``hNUMBER.test``."""
    issued = ISSUER.issue(
        dns=[f"h{number}.test"], common_name=f"v{version}", key=next(_KEYS), not_after=STARTED + 28 * DAY
    )
    return f"{{tls.crt: {_base64(issued.chain_pem)}, tls.key: {_base64(issued.key_pem)}}}"


def _document(api: str, kind: str, metadata: str, body: str) -> str:
    return f"---\n{{apiVersion: {api}, kind: {kind}, metadata: {{{metadata}}}, {body}}}\n"


def _resource(api: str, kind: str, spec: str, metadata: str = "name: h$n") -> str:
    return _document(api, kind, metadata, f"spec: {{{spec}}}")


_networking = functools.partial(_resource, "networking.istio.io/v1")
_security = functools.partial(_resource, "security.istio.io/v1")
_gateway_api = functools.partial(_resource, "gateway.networking.k8s.io/v1")
_own = functools.partial(_resource, "meshd.dev/v1")
_mixer = functools.partial(_resource, "config.istio.io/v1alpha2")

_SYSTEM = "name: h$n, namespace: istio-system"
_TENANT = "name: h$n, namespace: n$n"
_GATEWAYS = "selector: {istio: ingressgateway}"
_AT_GATEWAY = "selector: {matchLabels: {istio: ingressgateway}}"
_AT_WORKLOAD = "selector: {matchLabels: {app: h$n}}"
_TO_WEB = "route: [{destination: {host: web.default.svc.cluster.local}}]"
_WEB_BACKEND = "backendRefs: [{name: web, port: 80}]"

WEB = _resource(
    "v1", "Service", "selector: {app: web}, ports: [{name: http, port: 80, targetPort: $port}]", "name: web"
) + _networking("WorkloadEntry", "address: 127.0.0.1, labels: {app: web}", "name: web")
"""The service that answers."""

_EDGE = _networking(
    "Gateway", _GATEWAYS + ", servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}]", "name: edge"
)
_ALL_HOSTS = _EDGE + _networking(
    "VirtualService", f"hosts: ['*'], gateways: [edge], http: [{{{_TO_WEB}}}]", "name: web"
)
_NGINX = _document(
    "v1", "ConfigMap", "name: istio, namespace: istio-system", "data: {mesh: 'ingressNginx: {className: istio}'}"
)
_CLASS = _resource("networking.k8s.io/v1", "IngressClass", "controller: istio.io/ingress-controller", "name: istio")
_API_EDGE = _gateway_api("GatewayClass", "controllerName: meshd.dev/gateway-controller", "name: meshd") + _gateway_api(
    "Gateway",
    "gatewayClassName: meshd, allowedListeners: {namespaces: {from: All}}, listeners: ["
    "{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}, "
    "{name: tls, port: 8443, protocol: TLS, tls: {mode: Passthrough}}]",
    "name: edge",
)
_SERVICE = _resource("v1", "Service", "clusterIP: 10.96.$ip, selector: {app: h$n}, ports: [{name: http, port: 80}]")
_WORKLOAD = _SERVICE + _networking("WorkloadEntry", "address: 10.1.$ip, serviceAccount: h$n, labels: {app: h$n}")
_JWKS = """'{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}'"""


def _secret(metadata: str = "name: h$n") -> str:
    return _document("v1", "Secret", metadata, "type: kubernetes.io/tls, data: $secret")


def _ingress(host: str = "h$n.test", path: str = "/", *, tls: bool = False, annotations: str = "") -> str:
    backend = "backend: {service: {name: web, port: {number: 80}}}"
    rules = f"rules: [{{host: {host}, http: {{paths: [{{path: {path}, pathType: Prefix, {backend}}}]}}}}]"
    spec = f"ingressClassName: istio, {rules}" + ", tls: [{hosts: [h$n.test], secretName: h$n}]" * tls
    return _resource("networking.k8s.io/v1", "Ingress", spec, f"name: h$n, annotations: {{{annotations}}}")


def _route(rule: str, kind: str = "HTTPRoute", parent: str = "name: edge", metadata: str = "name: h$n") -> str:
    return _gateway_api(kind, f"parentRefs: [{{{parent}}}], hostnames: [h$n.test], rules: [{{{rule}}}]", metadata)


@attrs.frozen
class Case:
    """A mesh with ``common`` once, and ``each`` many times. ``$v`` or ``$secret`` differs after a change."""

    each: str
    common: str = ""
    gateway: bool = True
    """Whether a gateway gets the resources. Otherwise a sidecar does."""
    url: str = "http://h$n.test/"
    """A request that succeeds through this proxy."""

    def common_text(self, port: int) -> str:
        """The resources that exist once. The application of ``web`` listens on ``port``."""
        return Template(WEB + self.common).substitute(port=port)

    def text(self, number: int, version: int = 1) -> str:
        """The resources with this number."""
        secret = secret_data(number, version) if "$secret" in self.each else ""
        ip = f"{number // 250}.{number % 250 + 1}"
        return Template(self.each).substitute(
            n=number, v=version, ip=ip, secret=secret, ca=repr(ROOT.pem).replace("'", '"')
        )

    def texts(self, count: int, port: int) -> Iterator[str]:
        """All resources of a mesh."""
        return itertools.chain([self.common_text(port)], map(self.text, range(count)))


_https = functools.partial(Case, url="https://h$n.test/")
_sidecar = functools.partial(Case, gateway=False, url="http://web/")

CASES = {
    "certificates": _https(_secret() + _ingress(tls=True), _NGINX),
    "certificates-ingress": _https(_secret(_SYSTEM) + _ingress(tls=True), _CLASS),
    "certificates-gateway": _https(
        _secret(_SYSTEM)
        + _networking(
            "Gateway",
            _GATEWAYS + ", servers: [{port: {number: 443, name: https, protocol: HTTPS}, hosts: [h$n.test], "
            "tls: {mode: SIMPLE, credentialName: h$n}}]",
            _SYSTEM,
        )
        + _networking("VirtualService", f"hosts: [h$n.test], gateways: [istio-system/h$n], http: [{{{_TO_WEB}}}]")
    ),
    "certificates-listener-set": _https(
        _secret()
        + _gateway_api(
            "ListenerSet",
            "parentRef: {name: edge}, listeners: [{name: https, port: 443, protocol: HTTPS, hostname: h$n.test, "
            "tls: {certificateRefs: [{name: h$n}]}}]",
        )
        + _route(_WEB_BACKEND, parent="kind: ListenerSet, name: h$n"),
        _API_EDGE,
    ),
    "virtual-service": Case(
        _networking("VirtualService", f"hosts: [h$n.test], gateways: [edge], http: [{{timeout: ${{v}}0s, {_TO_WEB}}}]"),
        _EDGE,
    ),
    "ingress-path": Case(_ingress("shop.test", "/p$n/v$v"), _NGINX, url="http://shop.test/p$n/v1"),
    "ingress-password": Case(
        _document("v1", "Secret", "name: h$n", "stringData: {auth: 'user$v:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g='}")
        + _ingress(
            annotations="nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: h$n"
        ),
        _NGINX,
        url="http://user1:password@h$n.test/",
    ),
    "http-route": Case(_route("timeouts: {request: ${v}0s}, " + _WEB_BACKEND), _API_EDGE),
    "api-gateway": Case(
        _gateway_api("GatewayClass", "controllerName: meshd.dev/gateway-controller")
        + _gateway_api(
            "Gateway", "gatewayClassName: h$n, listeners: [{name: http, port: 80, protocol: HTTP, hostname: h$n.test}]"
        )
        + _route("timeouts: {request: ${v}0s}, " + _WEB_BACKEND, parent="name: h$n")
    ),
    "grpc-route": Case(
        _route("matches: [{method: {service: v$v}}], " + _WEB_BACKEND, "GRPCRoute"),
        _API_EDGE + _route(_WEB_BACKEND, metadata="name: web").replace("h$n", "web"),
        url="http://web.test/",
    ),
    "tls-route": Case(
        _route(_WEB_BACKEND, "TLSRoute", "name: edge, sectionName: tls").replace("h$n.test", "h$n.v$v.test"),
        _API_EDGE + _route(_WEB_BACKEND, metadata="name: web").replace("h$n", "web"),
        url="http://web.test/",
    ),
    "reference-grant": Case(
        _document("v1", "Namespace", "name: n$n", "spec: {}")
        + _gateway_api(
            "ReferenceGrant",
            "from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: n$n}], to: [{group: '', kind: Service}]",
        )
        + _route(
            "timeouts: {request: ${v}0s}, backendRefs: [{name: web, namespace: default, port: 80}]",
            parent="name: edge, namespace: default",
            metadata=_TENANT,
        ),
        _API_EDGE,
    ),
    "backend-tls-policy": Case(
        _WORKLOAD
        + _document("v1", "ConfigMap", "name: h$n", "data: {ca.crt: $ca}")
        + _gateway_api(
            "BackendTLSPolicy",
            "targetRefs: [{group: '', kind: Service, name: h$n}], "
            "validation: {hostname: v$v.test, caCertificateRefs: [{group: '', kind: ConfigMap, name: h$n}]}",
        )
        + _route("backendRefs: [{name: h$n, port: 80}]"),
        _API_EDGE + _route(_WEB_BACKEND, metadata="name: web").replace("h$n", "web"),
        url="http://web.test/",
    ),
    "authorization-policy": Case(
        _security(
            "AuthorizationPolicy",
            _AT_GATEWAY + ", rules: [{to: [{operation: {hosts: [h$n.test], notPaths: [/v$v]}}]}]",
            _SYSTEM,
        ),
        _ALL_HOSTS,
    ),
    "request-authentication": Case(
        _security("RequestAuthentication", f"{_AT_GATEWAY}, jwtRules: [{{issuer: h$n-v$v, jwks: {_JWKS}}}]", _SYSTEM),
        _ALL_HOSTS,
    ),
    "rate-limit": Case(
        _own("RateLimit", _AT_GATEWAY + ", limits: [{requests: ${v}00, per: second}]", _SYSTEM), _ALL_HOSTS
    ),
    "shared-rate-limit": Case(
        _own("RateLimit", _AT_GATEWAY + ", shared: true, limits: [{requests: ${v}00, per: second}]", _SYSTEM),
        _ALL_HOSTS,
    ),
    "quota": Case(
        _own("Quota", _AT_GATEWAY + ", amount: ${v}000, per: day, by: ['request.headers[x-key]']", _SYSTEM), _ALL_HOSTS
    ),
    "access-list": Case(_own("AccessList", _AT_GATEWAY + ", action: DENY, entries: [10.$v.$ip]", _SYSTEM), _ALL_HOSTS),
    "password": Case(
        _own("Password", _AT_GATEWAY + ", secret: s$n, to: [{operation: {paths: [/p$n/v$v]}}]", _SYSTEM), _ALL_HOSTS
    ),
    "header-policy": Case(
        _own(
            "HeaderPolicy",
            _AT_GATEWAY
            + ", rules: [{match: [{authority: {exact: h$n.test}}], headers: {response: {set: {x-version: v$v}}}}]",
            _SYSTEM,
        ),
        _ALL_HOSTS,
    ),
    "envoy-filter": Case(
        _resource(
            "networking.istio.io/v1alpha3",
            "EnvoyFilter",
            "workloadSelector: {labels: {istio: ingressgateway}}, configPatches: [{applyTo: VIRTUAL_HOST, "
            "match: {context: GATEWAY, routeConfiguration: {vhost: {name: 'h$n.test:80'}}}, "
            "patch: {operation: MERGE, value: {response_headers_to_add: [{header: {key: x-version, value: v$v}}]}}}]",
            _SYSTEM,
        )
        + _networking("VirtualService", f"hosts: [h$n.test], gateways: [edge], http: [{{{_TO_WEB}}}]"),
        _EDGE,
    ),
    "mixer-rule": _sidecar(
        _mixer("handler", "compiledAdapter: denier, params: {status: {code: 7}}")
        + _mixer("instance", "compiledTemplate: checknothing")
        + _mixer("rule", """match: 'request.path == "/h$n/v$v"', actions: [{handler: h$n, instances: [h$n]}]""")
    ),
    "mixer-checks": _sidecar(
        _mixer("listchecker", "overrides: [v$v], blacklist: true")
        + _mixer("listentry", "value: request.path")
        + _mixer("denier", "status: {code: 7}")
        + _mixer("checknothing", "")
        + _mixer(
            "rule",
            """match: 'request.path == "/h$n"', actions: [{handler: h$n.listchecker, instances: [h$n.listentry]}, """
            "{handler: h$n.denier, instances: [h$n.checknothing]}]",
        )
    ),
    "mixer-quota": _sidecar(
        _mixer("memquota", "quotas: [{name: h$n.quota.default, maxAmount: ${v}00, validDuration: 1s}]")
        + _mixer("quota", "dimensions: {path: request.path}")
        + _mixer("rule", "actions: [{handler: h$n.memquota, instances: [h$n.quota]}]")
        + _mixer("QuotaSpec", "rules: [{quotas: [{quota: h$n, charge: 1}]}]")
        + _mixer("QuotaSpecBinding", "quotaSpecs: [{name: h$n}], services: [{service: '*'}]"),
        _resource("v1", "Service", "selector: {app: client}, ports: [{name: http, port: 80}]", "name: client"),
    ),
    "mixer-reports": _sidecar(
        _mixer("prometheus", "metrics: [{name: h$n, instance_name: h$n.metric.default, kind: COUNTER}]")
        + _mixer("metric", "value: '$v'")
        + _mixer("stdio", "outputAsJson: true")
        + _mixer("logentry", "variables: {path: request.path}")
        + _mixer(
            "rule",
            """match: 'request.path == "/h$n"', actions: [{handler: h$n.prometheus, instances: [h$n.metric]}, """
            "{handler: h$n.stdio, instances: [h$n.logentry]}]",
        )
    ),
    "endpoints": _sidecar(
        _resource("v1", "Service", "clusterIP: 10.96.$ip, ports: [{name: http, port: 80}]")
        + _document(
            "v1", "Endpoints", "name: h$n", "subsets: [{addresses: [{ip: 10.$v.$ip}], ports: [{name: http, port: 80}]}]"
        )
    ),
    "service": _sidecar(_WORKLOAD.replace("10.1.", "10.$v.")),
    "workload-entry": _sidecar(
        _networking("WorkloadEntry", "address: 10.$v.$ip, labels: {app: all}"),
        _resource("v1", "Service", "selector: {app: all}, ports: [{name: http, port: 80}]", "name: all"),
    ),
    "pod": _sidecar(
        _SERVICE
        + _resource(
            "apps/v1",
            "Deployment",
            _AT_WORKLOAD
            + ", template: {metadata: {labels: {app: h$n}}, spec: {containers: [{name: app, image: app}]}}",
        )
        + _document("v1", "Pod", "name: h$n, labels: {app: h$n}", "spec: {nodeName: h$n}, status: {podIP: 10.$v.$ip}")
        + _document("v1", "Node", "name: h$n, labels: {topology.kubernetes.io/zone: a}", "spec: {}")
        + _document(
            "discovery.k8s.io/v1",
            "EndpointSlice",
            "name: h$n, labels: {kubernetes.io/service-name: h$n}",
            "addressType: IPv4, ports: [{name: http, port: 80}], "
            "endpoints: [{addresses: [10.$v.$ip], targetRef: {kind: Pod, name: h$n}}]",
        )
    ),
    "service-entry": _sidecar(
        _networking(
            "ServiceEntry",
            "hosts: [h$n.test], resolution: STATIC, endpoints: [{address: 10.$v.$ip}], "
            "ports: [{number: 80, name: http, protocol: HTTP}, {number: 443, name: tls, protocol: TLS}]",
        )
    ),
    "egress-policy": _sidecar(
        _networking(
            "ServiceEntry", "hosts: [h$n.test], resolution: DNS, ports: [{number: 80, name: a, protocol: HTTP}]"
        )
        + _own("EgressPolicy", "host: h$n.test, serviceAccounts: [v$v]")
    ),
    "tcp-route": _sidecar(
        _WORKLOAD.replace("name: http", "name: tcp").replace("port: 80", "port: 5432")
        + _resource(
            "gateway.networking.k8s.io/v1alpha2",
            "TCPRoute",
            "parentRefs: [{group: '', kind: Service, name: h$n}], "
            "rules: [{backendRefs: [{name: h$n, port: 5432, weight: $v}, {name: web, port: 80}]}]",
        )
    ),
    "destination-rule": _sidecar(
        _WORKLOAD
        + _secret()
        + _networking(
            "DestinationRule",
            "host: h$n, workloadSelector: {matchLabels: {app: client}}, "
            "trafficPolicy: {tls: {mode: MUTUAL, credentialName: h$n}}",
        )
    ),
    "namespace": _sidecar(
        _document("v1", "Namespace", "name: n$n", "spec: {}")
        + (
            _WORKLOAD.replace("10.1.", "10.$v.")
            + _security("PeerAuthentication", "mtls: {mode: STRICT}")
            + _security("AuthorizationPolicy", "rules: [{from: [{source: {namespaces: [n$n]}}]}]")
            + _networking("Sidecar", "egress: [{hosts: [./*]}]")
        ).replace("{name: h$n}", f"{{{_TENANT}}}")
    ),
    "equal-names": _sidecar(
        (
            _WORKLOAD.replace("10.1.", "10.$v.")
            + _networking("VirtualService", "hosts: [h$n], http: [{route: [{destination: {host: h$n, subset: a}}]}]")
            + _networking("DestinationRule", "host: h$n, subsets: [{name: a, labels: {app: h$n}}]")
            + _security("AuthorizationPolicy", _AT_WORKLOAD + ", rules: [{}]")
            + _mixer("handler", "compiledAdapter: denier, params: {status: {code: 7}}")
            + _mixer("instance", "compiledTemplate: checknothing")
            + _mixer("rule", "actions: [{handler: h$n, instances: [h$n]}]")
        )
        .replace("{name: h$n}", f"{{{_TENANT}}}")
        .replace("h$n", "shop")
    ),
    "workload-policies": _sidecar(
        _WORKLOAD.replace("10.1.", "10.$v.")
        + _security("PeerAuthentication", _AT_WORKLOAD + ", mtls: {mode: STRICT}")
        + _security(
            "AuthorizationPolicy", _AT_WORKLOAD + ", rules: [{from: [{source: {serviceAccounts: [default/h$n]}}]}]"
        )
        + _security("RequestAuthentication", f"{_AT_WORKLOAD}, jwtRules: [{{issuer: h$n, jwks: {_JWKS}}}]")
        + _own("Adapter", _AT_WORKLOAD + ", file: h$n.py")
        + _resource(
            "extensions.istio.io/v1alpha1",
            "WasmPlugin",
            _AT_WORKLOAD + ", url: 'file:///h$n.wasm', failStrategy: FAIL_OPEN",
        )
        + _resource(
            "extensions.istio.io/v1alpha1",
            "TrafficExtension",
            _AT_WORKLOAD + ", wasm: {url: 'file:///h$n.wasm', failStrategy: FAIL_OPEN}",
        )
    ),
    "rollouts": _sidecar(_WORKLOAD + _own("Rollout", "stable: v1")),
    "workload-settings": _sidecar(
        _WORKLOAD.replace("10.1.", "10.$v.")
        + _networking(
            "Sidecar", "workloadSelector: {labels: {app: h$n}}, egress: [{hosts: [./h$n.default.svc.cluster.local]}]"
        )
        + _resource("telemetry.istio.io/v1", "Telemetry", _AT_WORKLOAD + ", tracing: [{randomSamplingPercentage: 5}]")
        + _resource("networking.istio.io/v1beta1", "ProxyConfig", _AT_WORKLOAD + ", concurrency: 2")
        + _networking("WorkloadGroup", "metadata: {labels: {app: h$n}}, template: {serviceAccount: h$n}")
        + _own("WorkloadIdentity", "serviceAccount: h$n, nodes: ['*'], selectors: {users: [h$n]}")
    ),
}

"""The pages about requests that enter the mesh."""

from __future__ import annotations

import json

import pytest

from tests.tutorials.cluster import SYSTEM

pytestmark = [pytest.mark.corpus, pytest.mark.timeout(900)]

HOST = "-H host:httpbin.example.com"


def gateway(cluster, gateway_api, port, protocol, hosts):
    """The Gateway ``public``. ``hosts`` has the TLS settings by the first label of each host."""
    if gateway_api:
        common = {"port": port, "protocol": protocol, "allowedRoutes": {"namespaces": {"from": "All"}}}
        listeners = [{"name": name, "hostname": f"{name}.example.com", **common, **hosts[name]} for name in hosts]
        cluster.put("api.Gateway", "istio-system/public", {"gatewayClassName": "istio", "listeners": listeners})
        return cluster.ingress("istio-system/public")
    servers = [
        {"port": {"number": port, "name": name, "protocol": protocol}, "hosts": [f"{name}.example.com"], **hosts[name]}
        for name in hosts
    ]
    cluster.put("Gateway", "public", {"selector": {"istio": "ingressgateway"}, "servers": servers})
    return cluster.ingress()


def route(cluster, gateway_api, name="httpbin"):
    """Publishes /status of httpbin."""
    cluster.deploy("httpbin")
    if gateway_api:
        spec = """
        parentRefs: [{name: public, namespace: istio-system}]
        hostnames: [$host]
        rules: [{matches: [{path: {type: PathPrefix, value: /status}}], backendRefs: [{name: httpbin, port: 8000}]}]"""
    else:
        spec = """
        hosts: [$host]
        gateways: [public]
        http: [{match: [{uri: {prefix: /status}}], route: [{destination: {host: httpbin, port: {number: 8000}}}]}]"""
    cluster.put("HTTPRoute" if gateway_api else "VirtualService", name, spec, host=f"{name}.example.com")


def https(address, name="httpbin", ca="ca"):
    host = f"{name}.example.com"
    return f"--resolve {host}:443:{address} --cacert certs/{ca}.crt https://{host}/status/418"


def test_ingress_gateways(cluster, gateway_api):
    route(cluster, gateway_api)
    address = gateway(cluster, gateway_api, 80, "HTTP", {"httpbin": {}})
    cluster.status(f"-I {HOST} {address}/status/200", 200)
    cluster.status(f"-I {HOST} {address}/headers", 404)
    cluster.status(f"-I {address}/status/200", 404)
    if not gateway_api:
        service = cluster.get("service istio-ingressgateway -n istio-system")
        ports = {each["name"]: each for each in service["spec"]["ports"]}
        assert [ports[name]["port"] for name in ("http2", "https", "tcp")] == [80, 443, 31400]
        node = cluster.run(f"{SYSTEM} get pods -l istio=ingressgateway -o jsonpath='{{.items[0].status.hostIP}}'")
        cluster.status(f"{HOST} {node}:{ports['http2']['nodePort']}/status/200", 200)


def test_secure_gateways(cluster, gateway_api):
    def tls(name, mode="SIMPLE"):
        if not gateway_api:
            return {name: {"tls": {"mode": mode, "credentialName": name}}}
        options = {"options": {"gateway.istio.io/tls-terminate-mode": mode}} if mode == "MUTUAL" else {}
        return {name: {"tls": {"mode": "Terminate", "certificateRefs": [{"name": name}], **options}}}

    for name in ("httpbin", "hello"):
        cluster.secret(f"istio-system/{name}", name)
        route(cluster, gateway_api, name)
    address = gateway(cluster, gateway_api, 443, "HTTPS", tls("httpbin") | tls("hello"))
    cluster.curl(f"-i {https(address)}", "HTTP/2 418")
    cluster.status(https(address, "hello"), 418)

    cluster.secret("istio-system/httpbin", "other-httpbin")
    cluster.status(https(address, ca="other-ca"), 418)
    cluster.curl(https(address), r"curl: \(60\)")

    cluster.secret("istio-system/httpbin", "httpbin", ca="ca")
    gateway(cluster, gateway_api, 443, "HTTPS", tls("httpbin", "MUTUAL"))
    cluster.curl(https(address), "alert certificate required")
    cluster.status(f"--cert certs/client.crt --key certs/client.key {https(address)}", 418)
    cluster.curl(f"--cert certs/other-httpbin.crt --key certs/other-httpbin.key {https(address)}", "unknown ca")


def test_sni_passthrough(cluster, gateway_api):
    """The page first checks the server with curl in the sidecar."""
    cluster.secret("hello", "hello")
    volumes = [{"name": "certs", "secret": {"secretName": "hello"}}]
    cluster.pod("hello", "https", volumes=volumes, volumeMounts=[{"name": "certs", "mountPath": "/certs"}])
    cluster.put("Service", "hello", "{selector: {app: hello}, ports: [{port: 443}]}")
    if gateway_api:
        spec = """
        parentRefs: [{name: public, namespace: istio-system}]
        hostnames: [hello.example.com]
        rules: [{backendRefs: [{name: hello, port: 443}]}]"""
    else:
        spec = """
        hosts: [hello.example.com]
        gateways: [public]
        tls: [{match: [{port: 443, sniHosts: [hello.example.com]}], route: [{destination: {host: hello}}]}]"""
    cluster.put("TLSRoute" if gateway_api else "VirtualService", "hello", spec)
    protocol, mode = ("TLS", "Passthrough") if gateway_api else ("HTTPS", "PASSTHROUGH")
    address = gateway(cluster, gateway_api, 443, protocol, {"hello": {"tls": {"mode": mode}}})
    cluster.ready("hello")
    cluster.curl(https(address, "hello"), "welcome")
    cluster.curl(f"-k {https(address)}", r"curl: \(35\)")


def test_sidecar_tls_termination(cluster):
    cluster.deploy("curl")
    cluster.secret("own", "httpbin", ca="ca")
    cluster.put("PeerAuthentication", "default", "mtls: {mode: STRICT}")
    spec = "{selector: {matchLabels: {app: own}}, mtls: {mode: STRICT}, portLevelMtls: {9080: {mode: DISABLE}}}"
    cluster.put("PeerAuthentication", "own", spec)
    spec = """
    selector: {app: own}
    ports: [{name: https, port: 443, targetPort: 9080}, {name: http, port: 80, targetPort: 9081}]"""
    cluster.put("Service", "own", spec)
    annotations = {
        "sidecar.istio.io/userVolume": json.dumps({"own": {"secret": {"secretName": "own", "optional": True}}}),
        "sidecar.istio.io/userVolumeMount": json.dumps({"own": {"mountPath": "/etc/istio/own/", "readOnly": True}}),
    }
    cluster.pod("own", "httpbin", annotations=annotations)
    spec = """
    workloadSelector: {labels: {app: own}}
    ingress:
    - port: {number: 9080, protocol: HTTPS, name: external}
      defaultEndpoint: 0.0.0.0:8080
      tls:
        mode: MUTUAL
        privateKey: /etc/istio/own/tls.key
        serverCertificate: /etc/istio/own/tls.crt
        caCertificates: /etc/istio/own/ca.crt
    - {port: {number: 9081, protocol: HTTP, name: internal}, defaultEndpoint: "0.0.0.0:8080"}"""
    cluster.put("Sidecar", "own", spec)
    cluster.ready("own")
    cluster.status("own/status/200", 200, "default")
    address = cluster.get("service own")["spec"]["clusterIP"]
    cluster.status(f"--cert certs/client.crt --key certs/client.key {https(address)}", 418)
    cluster.curl(https(address), "alert certificate required")
    cluster.curl(f"{address}/status/200", r"curl: \(56\)")
    cluster.expect("meshd proxy-config secret own.default", "/etc/istio/own/tls.crt")


def test_kubernetes_ingress(cluster):
    cluster.deploy("httpbin")
    address = cluster.ingress()
    spec = """
    ingressClassName: $name
    rules:
    - host: httpbin.example.com
      http: {paths: [{path: $path, pathType: Prefix, backend: {service: {name: httpbin, port: {number: 8000}}}}]}"""
    metadata = {"annotations": {"kubernetes.io/ingress.class": "istio"}}
    cluster.put("Ingress", "annotated", spec, metadata=metadata, name=None, path="/status")
    cluster.status(f"{HOST} {address}/status/200", 200)
    cluster.status(f"{HOST} {address}/headers", 404)
    cluster.put("IngressClass", "istio", "controller: istio.io/ingress-controller")
    cluster.put("Ingress", "with-class", spec, name="istio", path="/")
    cluster.status(f"{HOST} {address}/headers", 200)


def test_gateway_api(cluster):
    cluster.deploy("httpbin", "curl")
    spec = """
    gatewayClassName: istio
    listeners: [{name: web, hostname: "*.example.com", port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]"""
    cluster.put("api.Gateway", "outside/web", spec)
    spec = """
    parentRefs: [$parent]
    rules:
    - matches: [{path: {type: PathPrefix, value: /get}}]
      filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: added, value: $value}]}}]
      backendRefs: [{name: httpbin, port: 8000}]"""
    cluster.put("HTTPRoute", "web", spec, parent={"name": "web", "namespace": "outside"}, value="gateway")
    address = cluster.ingress("outside/web")
    cluster.curl(f"{HOST} {address}/get", '"Added": "gateway"')
    cluster.status(f"{HOST} {address}/headers", 404)
    assert "Added" not in cluster.output(f"curl -m 5 {HOST} {cluster.ingress()}/get")

    cluster.put("HTTPRoute", "mesh", spec, parent={"group": "", "kind": "Service", "name": "httpbin"}, value="mesh")
    cluster.curl("httpbin:8000/get", '"Added": "mesh"', "default")

    manual = """
    gatewayClassName: istio
    addresses: [{type: Hostname, value: istio-ingressgateway.istio-system.svc.cluster.local}]
    listeners: [{name: web, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]"""
    cluster.put("api.Gateway", "istio-system/manual", manual)
    cluster.put("HTTPRoute", "web", spec, parent={"name": "manual", "namespace": "istio-system"}, value="manual")
    cluster.curl(f"{HOST} {cluster.ingress()}/get", '"Added": "manual"')
    assert "manual" not in cluster.run(f"{SYSTEM} get deployments")


def test_gateway_topology(cluster, gateway_api):
    cluster.configure("defaultConfig: {gatewayTopology: {numTrustedProxies: 2}}")
    address = cluster.publish("httpbin", gateway_api=gateway_api)
    request = f"-H 'x-forwarded-for: 203.0.113.1, 203.0.113.2, 203.0.113.3' {address}/get"
    assert "203.0.113.3,10.2" in cluster.curl(request, '"X-Envoy-External-Address": "203.0.113.2"')

    topology = {"gatewayTopology": {"numTrustedProxies": 1, "proxyProtocol": {}}}
    patch = {"metadata": {"annotations": {"proxy.istio.io/config": json.dumps(topology)}}}
    if gateway_api:
        cluster.run(f"kubectl patch gtw httpbin-gateway --type=merge -p '{json.dumps(patch)}'")
    else:
        cluster.patch_gateway(patch)
    cluster.curl(f"--haproxy-protocol {request}", '"X-Envoy-External-Address": "203.0.113.3"')
    cluster.curl(request, r"curl: \(5[26]\)")

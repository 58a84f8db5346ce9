"""Random resources as JSON. Their few names make them refer to each other."""

import json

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
    ingress = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": {
            "name": pick("abcdefghijklmnop"),
            "annotations": annotations | {"kubernetes.io/ingress.class": usually(class_name, "istio", "nginx")},
        },
        "spec": {"rules": list(map(rule, hosts)), **tls},
    }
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

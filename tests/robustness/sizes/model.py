"""The configuration of the mesh, its random changes, and the answers that it should give."""

from __future__ import annotations

import base64
import itertools
from typing import NamedTuple

import attrs

from meshd.testing.config import raise_for_findings
from tests.support.builders.resources import resource

BACKENDS = 3
HTTP, HTTPS, EXTRA = 8080, 8443, 8081
"""The gateway's ports. Changes open and close the last one."""
INBOUND, OUTBOUND = 15006, 15001
ROOT = "istio-system"
GUARDED = {"selector": {"matchLabels": {"guarded": "yes"}}}
"""Policies select the gateway and the server's sidecar."""
KINDS = ("route", "endpoint", "service", "rule", "policy", "secret", "limit", "port")


class Probe(NamedTuple):
    port: int
    host: str
    path: str = "/"
    has_token: bool = True


class Answer(NamedTuple):
    status: int
    backend: str = ""
    edition: str = ""
    certificate: str = ""


@attrs.frozen
class Service:
    """A service with its resources. Numbers are versions, and 0 means that it has no such resource."""

    name: str
    backend: int = 0
    build: int = 1
    route: int = 1
    rule: int = 0
    certificate: int = 0
    limit: int = 0
    is_private: bool = False

    @property
    def host(self):
        return f"{self.name}.internal"

    @property
    def limited_path(self):
        return f"/limited/{self.name}/{self.limit}"

    def answers(self):
        """Without those of its rate limit, which depend on earlier requests."""
        served = Answer(200, str(self.backend), str(self.route))
        private_path = f"/private/{self.name}"
        answers = {
            Probe(HTTP, self.host): served,
            Probe(OUTBOUND, self.host): served,
            Probe(HTTP, f"{self.name}.example"): Answer(204),
            Probe(HTTP, self.host, private_path): Answer(403) if self.is_private else served,
            Probe(OUTBOUND, "server", private_path): Answer(403) if self.is_private else Answer(200, "0"),
        }
        if self.certificate:
            answers[Probe(HTTPS, self.host)] = served._replace(certificate=str(self.certificate))
        return answers

    def answers_after_removal(self):
        return {
            Probe(HTTP, self.host): Answer(404),
            Probe(HTTP, f"{self.name}.example"): Answer(404),
            Probe(OUTBOUND, self.host): Answer(502),
            Probe(OUTBOUND, "server", f"/private/{self.name}"): Answer(200, "0"),
        }


STABLE = Service("stable", certificate=1, limit=1)
BUSY = Service("busy", rule=1)
"""No change touches these two. The circuit breaker of the second allows one request."""
TOKEN_ANSWERS = {
    Probe(HTTP, STABLE.host, "/account"): Answer(200, "0", "1"),
    Probe(HTTP, STABLE.host, "/account", has_token=False): Answer(403),
    Probe(HTTP, "server.example", "/account"): Answer(200, "0"),
    Probe(OUTBOUND, "server", "/account"): Answer(200, "0"),
    Probe(OUTBOUND, "server", "/account", has_token=False): Answer(403),
}


class Model:
    """Writes each change to the store. One service in ``rarity`` has a certificate, and fewer have policies."""

    def __init__(self, rng, store, ca, backend_ports, *, rarity):
        self._rng, self._store, self._ca, self._ports, self._rarity = rng, store, ca, backend_ports, rarity
        self._versions = itertools.count(100)
        self._files = {}
        self._secrets = {}
        self.services = {}
        self.has_extra_port = False

    def begin(self, keys_url, server_port):
        rule = {"issuer": "me", "jwksUri": keys_url, "forwardOriginalToken": True}
        anonymous = {"from": [{"source": {"notRequestPrincipals": ["*"]}}], **_to("/account")}
        server = {"route": [{"destination": {"host": "server", "port": {"number": server_port}}}]}
        texts = (
            resource("ConfigMap", "istio", {"mesh": "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"}, namespace=ROOT),
            _policy("RequestAuthentication", "issuer", jwtRules=[rule]),
            _policy("AuthorizationPolicy", "account", action="DENY", rules=[anonymous]),
            resource("Sidecar", "server", "{workloadSelector: {labels: {app: server}}, egress: [{hosts: [./*]}]}"),
            _gateway("public", HTTP, ["*.internal", "server.example"]),
            _routes("server", ["server.example"], ["public"], server),
        )
        self._put("base", "".join(texts))
        self._write(STABLE)
        self._write(BUSY)
        self._toggle_port()

    def resize(self, count):
        while len(self.services) > count:
            self._remove(self._rng.choice(list(self.services)))
        while len(self.services) < count:
            number = next(self._versions)
            service = Service(f"app{number}", self._rng.randrange(BACKENDS), rule=self._rng.choice((0, number)))
            if number % self._rarity == 0:
                service = attrs.evolve(service, certificate=number, is_private=number % (2 * self._rarity) == 0)
            self._set(service)
        aliases = [f"{name}.example" for name in (STABLE.name, *self.services)]
        routes = _routes("aliases", aliases, ["aliases"], {"directResponse": {"status": 204}})
        self._put("aliases", _gateway("aliases", HTTP, aliases) + routes)

    def change(self, kind, count=1):
        """Change this number of services at once. The kind ``resize`` sets their number."""
        size = len(self.services)
        if kind == "resize":
            self.resize(count)
        elif kind == "port":
            self._toggle_port()
        elif kind == "service":
            self.resize(size - count)
            self.resize(size)
        else:
            candidates = self._candidates(kind)
            for service in self._rng.sample(candidates, min(count, len(candidates))):
                self._set(self._changed(service, kind))

    def remove_limits(self):
        for service in [service for service in self.services.values() if service.limit]:
            self._set(attrs.evolve(service, limit=0))

    def _candidates(self, kind):
        """The number of resources must not drift, or a run could not tell their memory from a leak."""
        services = list(self.services.values())
        if kind == "secret":
            return [service for service in services if service.certificate] or services
        if kind == "limit":
            return services[:4]
        if kind == "policy":
            private = [service for service in services if service.is_private]
            if len(private) * 2 * self._rarity > len(services):
                return private
        return services

    def _changed(self, service, kind):
        version = next(self._versions)
        changes = {
            "route": {"route": version},
            "endpoint": {"backend": (service.backend + 1) % BACKENDS, "build": version},
            "rule": {"rule": 0 if service.rule else version},
            "policy": {"is_private": not service.is_private},
            "secret": {"certificate": version},
            "limit": {"limit": self._rng.choice((0, version)) if service.limit else version},
        }
        return attrs.evolve(service, **changes[kind])

    def _toggle_port(self):
        self.has_extra_port = not self.has_extra_port
        routes = _routes("extra", ["*"], ["extra"], {"directResponse": {"status": 204}})
        self._put("extra", _gateway("extra", EXTRA, ["*"]) + routes if self.has_extra_port else "")

    def _set(self, service):
        self.services[service.name] = service
        self._write(service)

    def _remove(self, name):
        del self.services[name]
        for file in [file for file in self._files if file.startswith(f"{name}/")]:
            self._put(file, "")

    def _put(self, file, text):
        if text == self._files.get(file, ""):
            return
        if text:
            self._files[file] = text
            raise_for_findings(self._store.put(file, text))
        else:
            del self._files[file]
            self._store.remove(file)

    def _write(self, service):
        name, host = service.name, service.host
        files = dict.fromkeys(("rule", "server", "secret", "policy", "limit"), "")
        destination, gateways = {"host": host}, ["mesh", "public"]
        if service.rule:
            pool = {"connectionPool": {"http": {"http2MaxRequests": service.rule}}}
            subsets = [{"name": "live", "labels": {"app": name}}]
            files["rule"] = resource("DestinationRule", name, {"host": host, "trafficPolicy": pool, "subsets": subsets})
            destination["subset"] = "live"
        if service.certificate:
            # So some changes renew the Secret, and the others replace it with another one.
            secret = f"{name}-{service.certificate % 2}"
            files["secret"] = resource("Secret", secret, self._secret_data(service), namespace=ROOT)
            files["server"] = _gateway(name, HTTPS, [host], tls={"mode": "SIMPLE", "credentialName": secret})
            gateways.append(name)
        if service.is_private:
            files["policy"] = _policy("AuthorizationPolicy", name, action="DENY", rules=[_to(f"/private/{name}")])
        if service.limit:
            limit = {"requests": 1, "per": "hour", **_to(service.limited_path)}
            files["limit"] = _policy("RateLimit", f"{name}-{service.limit}", limits=[limit])
        headers = {"response": {"set": {"x-edition": str(service.route)}}}
        files["route"] = _routes(name, [host], gateways, {"route": [{"destination": destination}], "headers": headers})
        entry = {
            "hosts": [host],
            "location": "MESH_INTERNAL",
            "resolution": "STATIC",
            "ports": [{"number": 80, "name": "http", "protocol": "HTTP"}],
            "workloadSelector": {"labels": {"app": name}},
        }
        files["service"] = resource("ServiceEntry", name, entry)
        labels = {"app": name, "version": f"v{service.build}", "security.istio.io/tlsMode": "disabled"}
        workload = {"address": "127.0.0.1", "ports": {"http": self._ports[service.backend]}, "labels": labels}
        files["endpoint"] = resource("WorkloadEntry", name, workload)
        for kind, text in files.items():
            self._put(f"{name}/{kind}", text)

    def _secret_data(self, service):
        if service.certificate not in self._secrets:
            issued = self._ca.issue(dns=[service.host], common_name=str(service.certificate))
            pems = {"tls.crt": issued.chain_pem, "tls.key": issued.key_pem}
            self._secrets[service.certificate] = {key: base64.b64encode(pems[key].encode()).decode() for key in pems}
        return self._secrets[service.certificate]


def _to(path):
    return {"to": [{"operation": {"paths": [path]}}]}


def _policy(kind, name, **fields):
    return resource(kind, name, GUARDED | fields, namespace=ROOT)


def _gateway(name, port, hosts, **fields):
    server = {"port": {"number": port, "name": name, "protocol": "HTTPS" if port == HTTPS else "HTTP"}, "hosts": hosts}
    spec = {"selector": {"istio": "ingressgateway"}, "servers": [server | fields]}
    return resource("Gateway", name, spec, namespace=ROOT)


def _routes(name, hosts, gateways, route):
    gateways = [gateway if gateway == "mesh" else f"{ROOT}/{gateway}" for gateway in gateways]
    return resource("VirtualService", name, {"hosts": hosts, "gateways": gateways, "http": [route]})

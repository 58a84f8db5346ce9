"""Judgements at the borders of Istio's rules: what is good, what is warned about (IST0133), what is refused."""

from __future__ import annotations

import pytest

from meshd.config.kinds.problems import Level
from tests.support.builders.documents import findings
from tests.support.builders.resources import document

HTTP = "ports: [{number: 80, protocol: HTTP, name: web}]"
TCP = "ports: [{number: 80, protocol: TCP, name: db}]"

ROUTE = "{hosts: [a.b], http: [{route: [{destination: {host: a.b}}], %s}]}"
GATEWAY = "{selector: {a: b}, servers: [{port: {number: 443, name: h, protocol: HTTPS}, hosts: ['*'], tls: %s}]}"
KEYS = "{jwtRules: [{issuer: i, jwks: '%s'}]}"
JWT = "{jwtRules: [{jwks: '%s'}]}"
RSA = '{"kty": "RSA", "n": "x", "e": "AQAB"}'


@pytest.mark.parametrize(
    ("kind", "spec", "judgement"),
    [
        ("ServiceEntry", f"{{hosts: [a.org, b.org], addresses: [10.1.1.1], {HTTP}, resolution: DNS}}", "good"),
        ("ServiceEntry", f"{{hosts: [a.org, b.org], {TCP}, resolution: STATIC}}", "refused"),
        ("ServiceEntry", f"{{hosts: [a.org, b.org], addresses: [10.1.1.1], {TCP}, resolution: NONE}}", "good"),
        ("ServiceEntry", f"{{hosts: [a.org], {TCP}, resolution: NONE}}", "warned"),
        ("ServiceEntry", f"{{hosts: [a.org], {TCP}, resolution: DNS}}", "good"),
        (
            "ServiceEntry",
            f"{{hosts: [a.org], {HTTP}, workloadSelector: {{labels: {{a: b}}}}, resolution: DNS}}",
            "good",
        ),
        ("ServiceEntry", f"{{hosts: [a.org], {HTTP}, endpoints: [{{network: far}}], resolution: STATIC}}", "warned"),
        ("ServiceEntry", f"{{hosts: ['*a.org'], {HTTP}, resolution: NONE}}", "warned"),
        ("ServiceEntry", f"{{hosts: ['*a.org'], {HTTP}, resolution: DYNAMIC_DNS}}", "good"),
        ("ServiceEntry", f"{{hosts: ['*.a.org'], {HTTP}, resolution: DYNAMIC_DNS, location: MESH_INTERNAL}}", "good"),
        ("ServiceEntry", f"{{hosts: ['*.a.org'], {HTTP}, resolution: DYNAMIC_DNS, addresses: [1.1.1.1]}}", "refused"),
        (
            "ServiceEntry",
            "{hosts: [a.org], ports: [{number: 80, name: w, protocol: HBONE}], resolution: DNS}",
            "refused",
        ),
        ("Gateway", GATEWAY % "{credentialName: a, serverCertificate: b, mode: SIMPLE}", "good"),
        ("Gateway", GATEWAY % "{credentialName: a, serverCertificate: b, privateKey: c, mode: SIMPLE}", "refused"),
        ("Gateway", GATEWAY % "{mode: ISTIO_MUTUAL, caCrl: a}", "good"),
        ("VirtualService", ROUTE % "match: [{headers: {x.y: {exact: z}}}]", "good"),
        ("VirtualService", ROUTE % "match: [{headers: {':authority': {exact: z}}}]", "good"),
        ("VirtualService", ROUTE % "match: [{headers: {'x y': {exact: z}}}]", "refused"),
        ("VirtualService", ROUTE % "corsPolicy: {allowOrigins: [{exact: x}], allowMethods: ['*']}", "good"),
        ("VirtualService", "{hosts: [a.b], http: [{redirect: {prefixRewrite: /b}, match: [{port: 80}]}]}", "good"),
        (
            "VirtualService",
            "{hosts: [a.b], http: [{redirect: {prefixRewrite: /b}, match: [{uri: {exact: /a}}]}]}",
            "refused",
        ),
        ("VirtualService", "{hosts: [a.b], http: [{delegate: {name: d}, redirect: {uri: /b}}]}", "refused"),
        ("VirtualService", "{hosts: [a.b], http: [{delegate: {name: d}, directResponse: {status: 200}}]}", "good"),
        ("Sidecar", "{egress: [{hosts: ['~ns/*', '~ns/*', '*/*']}]}", "good"),
        ("Sidecar", "{ingress: [{port: {number: 90, protocol: HTTP}, tls: {mode: PASSTHROUGH}}]}", "refused"),
        ("Sidecar", "{egress: [{hosts: [ns/a.org, ns/a.org]}]}", "warned"),
        ("Sidecar", "{egress: [{hosts: ['*/*', '*/*']}]}", "warned"),
        ("Sidecar", "{ingress: [{port: {number: 90}, defaultEndpoint: ':90'}]}", "good"),
        ("Sidecar", "{ingress: [{port: {number: 90}, defaultEndpoint: '::1:90'}]}", "refused"),
        ("DestinationRule", "{host: a, trafficPolicy: {tls: {mode: SIMPLE, insecureSkipVerify: false}}}", "good"),
        (
            "DestinationRule",
            "{host: a, trafficPolicy: {tls: {mode: SIMPLE, insecureSkipVerify: true, caCertificates: /ca}}}",
            "refused",
        ),
        ("WorkloadEntry", "{network: far}", "warned"),
        ("WorkloadEntry", "{address: 'unix:///x', ports: {web: 80}}", "refused"),
        ("AuthorizationPolicy", "{action: DENY, rules: [{to: [{operation: {methods: [PUT]}}]}]}", "good"),
        (
            "AuthorizationPolicy",
            "{action: DENY, rules: [{to: [{operation: {methods: [PUT], ports: ['80']}}]}]}",
            "good",
        ),
        ("AuthorizationPolicy", "{action: DENY, rules: [{from: [{source: {principals: [a]}}]}]}", "good"),
        ("AuthorizationPolicy", "{action: DENY}", "refused"),
        ("AuthorizationPolicy", "{action: DENY, rules: [{from: [{source: {trustDomains: [a]}}]}]}", "good"),
        ("AuthorizationPolicy", "{rules: [{from: [{source: {trustDomains: ['a*', '*b']}}]}]}", "good"),
        ("AuthorizationPolicy", "{rules: [{from: [{source: {trustDomains: ['a*b']}}]}]}", "refused"),
        ("AuthorizationPolicy", "{rules: [{from: [{source: {trustDomains: ['a/b']}}]}]}", "refused"),
        ("AuthorizationPolicy", "{rules: [{when: [{key: source.trustDomain, values: ['*a*']}]}]}", "refused"),
        ("AuthorizationPolicy", "{rules: [{when: [{key: source.serviceAccount, values: [a/b/c]}]}]}", "refused"),
        (
            "AuthorizationPolicy",
            "{action: CUSTOM, provider: {name: p}, rules: [{from: [{source: {trustDomains: [a]}}]}]}",
            "refused",
        ),
        ("RequestAuthentication", JWT % '{"keys": []}', "refused"),
        ("RequestAuthentication", KEYS % RSA, "good"),
        ("RequestAuthentication", KEYS % RSA.replace('"e"', '"f"'), "refused"),
        ("RequestAuthentication", KEYS % RSA.replace("}", ', "d": "x"}'), "warned"),
        ("AuthorizationPolicy", "{rules: [{to: [{operation: {paths: ['/x/{id}']}}]}]}", "refused"),
        ("AuthorizationPolicy", "{rules: [{to: [{operation: {paths: ['/x/{*}/y']}}]}]}", "good"),
    ],
)
def test_judgement(kind: str, spec: str, judgement: str) -> None:
    found = findings(document(kind, spec))
    refused = any(each.level is Level.ERROR for each in found)
    warned = any(each.code == "IST0133" for each in found)
    assert ("refused" if refused else "warned" if warned else "good") == judgement, [str(each) for each in found]

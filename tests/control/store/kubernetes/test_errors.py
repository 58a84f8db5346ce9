"""What an API server means by refusing, with the line that it is about."""

from __future__ import annotations

import json

from meshd.config.documents.text import read_written
from meshd.config.yaml.loader import Loader
from meshd.control.store.kubernetes.errors import error_findings, is_object_error, missing_right
from meshd.net.clients.service import ServiceError

ROUTE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: shop}
spec:
  hosts: [shop.example.com]
  http:
  - directResponse: {status: 200}
"""


def error(status: int, message: str, **details: object) -> ServiceError:
    body = {"kind": "Status", "message": message, "code": status, "details": details}
    return ServiceError("the API server", "refuses", status=status, body=json.dumps(body).encode())


def places(refusal: ServiceError) -> list[tuple[int, str]]:
    (written,) = read_written(Loader(), ROUTE, "sent.yaml")[0]
    assert is_object_error(refusal)
    return [(each.origin.line, each.path) for each in error_findings(refusal, written)]


def test_a_refusal_names_the_line() -> None:
    older = "failed to create typed patch object (/shop; v1, Kind=X): .spec.http[0].directResponse: field not declared"
    assert places(error(500, older)) == [(7, "spec.http[0].directResponse")]
    causes = [
        {"field": "spec.hosts[0]", "message": "Invalid value"},
        {"field": "<nil>", "message": "some rules were not checked"},
    ]
    assert places(error(422, "is invalid", causes=causes)) == [(5, "spec.hosts[0]")]
    assert places(error(403, 'admission webhook "quota.example.com" denied the request: no more routes')) == [(1, "")]


def test_an_outage_is_no_rejection() -> None:
    assert not is_object_error(error(500, "etcdserver: request timed out"))
    assert not is_object_error(ServiceError("the API server", "does not respond"))
    assert missing_right(error(403, "exceeded quota")) is None
    content = (
        'secrets is forbidden: User "u" cannot patch resource "secrets" in API group "" in the namespace "default"'
    )
    assert str(missing_right(error(403, content))) == "patch secrets of the core group in the namespace default"

"""A policy that forbids some paths, and requests for them in every spelling.

What each normalisation of MeshConfig makes of a spelling is written down as a real Envoy has answered
(``tests/interop/test_envoy_authorization.py`` asks it again).
"""

from __future__ import annotations

from typing import Final

from meshd.config.compiler.policies.authz import compile_authorization, policies_for
from meshd.config.model.mesh import Mesh
from meshd.protocol.snapshot.filters import Authorization
from tests.support.builders.documents import documents

HEAD: Final = """
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: NAME, namespace: default, annotations: {meshd.dev/all-spellings: 'false'}}
spec:
"""

FORBIDDEN: Final = """
  action: DENY
  rules: [{to: [{operation: {paths: [/admin, /admin/*, '*.key', '/orders/{*}/refund', '/files/{**}']}}]}]
"""
ENVOY_MODES: dict[str, dict[str, object]] = {
    "BASE": {"normalize_path": True},
    "MERGE_SLASHES": {"normalize_path": True, "merge_slashes": True},
    "DECODE_AND_MERGE_SLASHES": {
        "normalize_path": True,
        "merge_slashes": True,
        "path_with_escaped_slashes_action": "UNESCAPE_AND_FORWARD",
    },
}


def authorization(*specs: str) -> Authorization:
    """What a workload enforces of these policies, each the ``spec`` of one. They compare paths as Istio does."""
    text = "".join(HEAD.replace("NAME", f"p{number}") + spec for number, spec in enumerate(specs))
    chosen = policies_for(Mesh.of(documents(text)).authorization_policies, "default", (), "istio-system")
    found = compile_authorization(chosen, ("cluster.local",), tcp=False)
    assert found is not None
    return found


MODES: Final = ("NONE", "BASE", "MERGE_SLASHES", "DECODE_AND_MERGE_SLASHES")

ENVOYS: Final = {
    "DDDD": (
        b"/admin",
        b"/admin/",
        b"/admin/x",
        b"/admin?x=/public",
        b"/admin/.",
        b"/admin/..;/admin/",
        b"/admin//x",
        b"/admin?",
        b"/admin/?x",
        b"/a.key",
        b"/a.key?x",
        b"/orders/7/refund",
        b"/orders/a*b/refund",
        b"/orders/a=b/refund",
        b"/orders/%37/refund",
        b"/orders/;/refund",
        b"/files/",
        b"/files/a/b",
        b"/files/a*b",
        b"/files//a",
        b"http://h/admin",
        b"http://u@h/admin",
        b"https://h/admin",
    ),
    "PDDD": (
        b"/%61dmin",
        b"/adm%69n/x",
        b"/./admin",
        b"/x/../admin",
        b"/x/%2e%2e/admin",
        b"/x/.%2E/admin",
        b"/../admin",
        b"/%2e/admin",
        b"/x/..;a=b/admin",
        b"/x\\..\\admin",
        b"/admin\\x",
        b"/a%2ekey",
        b"/orders/../orders/7/refund",
        b"http://h/x/../admin",
        b"/orders/{7}/refund",
        b'/orders/7"8/refund',
    ),
    "PPDD": (
        b"//admin",
        b"///admin",
    ),
    "PPPD": (
        b"/admin%2Fx",
        b"/admin%2fx",
        b"/admin%5cx",
        b"/x%2f..%2fadmin",
        b"/x%2f%2e%2e%2fadmin",
        b"/%5cadmin",
    ),
    "RRRR": (
        b"\\admin",
        b"/admin#x",
        b"/public/../admin#x",
        b"*",
    ),
    "DPPP": (
        b"/admin/..",
        b"/admin/../public",
        b"/files/../public",
    ),
    "PPPP": (
        b"/x//../admin",
        b"/admin;x",
        b"/admin;x/y",
        b"/Admin",
        b"/%2561dmin",
        b"/admin%3Fx",
        b"/admin%23x",
        b"/admin%20",
        b"/a.key/",
        b"/a.key%20",
        b"/a.key;x",
        b"/a.KEY",
        b"/orders//refund",
        b"/orders/7/refund/",
        b"/orders/7/8/refund",
        b"/orders/[7]/refund",
        b"/files",
        b"/public",
        b"/x/%c0%ae%c0%ae/admin",
        b"/x/%u002e/admin",
        b"/admin%252fx",
    ),
    "PRRR": (b"/admin%00",),
    "DDDP": (b"/orders/7%2f8/refund",),
}
"""Spellings by what comes of them under each of ``MODES``: D is denied (403), P passes, R is refused as no request (400)."""

STRICTER: Final = {
    # An encoded NUL ends a path for some servers.
    b"/admin%00": "RRRR",
    # Envoy's operators of templates stand for less.
    b"/orders/[7]/refund": "DDDD",
    b"/orders/{7}/refund": "DDDD",
    b'/orders/7"8/refund': "DDDD",
    # Over plaintext; and a user has no place in an authority.
    b"https://h/admin": "RRRR",
    b"http://u@h/admin": "RRRR",
}
"""Where meshd lets less pass, on purpose."""

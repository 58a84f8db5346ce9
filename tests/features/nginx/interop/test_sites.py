"""A real nginx judges the order of paths and the rewrites of Ingresses for ingress-nginx.

The locations are written by hand, in the form and the order that the controller's documentation describes.
"""

from __future__ import annotations

import http.client
from contextlib import closing

import pytest

from meshd.testing import respond
from tests.support.mesh.nginx import ingress, serve
from tests.support.servers.web import LOOPBACK, nginx

pytestmark = pytest.mark.slow

# Each entry has a path, a rewrite-target, and its locations. The name of its Ingress is its index.
PLAIN = (
    ("/", "", ("/",)),
    ("/api", "", ("/api/", "= /api")),
    ("/api/v1/", "", ("/api/v1/", "= /api/v1/")),
    ("=/api/v1/exact", "", ("= /api/v1/exact",)),
    ("~/raw", "", ("/raw/", "= /raw")),
    ("~/dot.*", "", ("/dot.*/", "= /dot.*")),
)
REGEX = (
    ("~/query/([^/]+)/(.*)", "/find/$2?name=$1", ('~* "^/query/([^/]+)/(.*)"',)),
    ("~/api(/|$)(.*)", "/$2", ('~* "^/api(/|$)(.*)"',)),
    ("~/moved/(.*)", "https://b.test/$1", ('~* "^/moved/(.*)"',)),
    ("~/drop/(.*)", "/$1?", ('~* "^/drop/(.*)"',)),
    ("=/api/exact", "", ('~* "^/api/exact"',)),
    ("~/one|/two", "/$1", ('~* "^/one|/two"',)),
    ("/plain", "", ('~* "^/plain/"', '~* "^/plain"')),
    ("/whole", "/", ('~* "^/whole"',)),
    ("~/x[a-c]", "/class", ('~* "^/x[a-c]"',)),
    ("~/xabcd", "/text", ('~* "^/xabcd"',)),
    ("/", "", ('~* "^/"',)),
)
TARGETS = """
/ /api /api/ /apis /API/x /api/v1 /api/v1?a=b /api/v1/ /api/v1/x /api/v1/exact /api/v1/exact/x /api/exact /raw /rawer /dot.*
/dots //api//v1/x /api%2Fv1/x /x/..%2Fapi/y /api/a%20b?c=%20 /api/a%2Fb /api/a%3Fb%25 /api/%C3%BC /api/a+b;c=d,e@f
/query/a%20b%26c/x?d=e /query/a+b/x /moved/x?y=1 /drop/x?y=1 /one/x /x/two /plain /plainer /PLAIN/x /whole/x?y /xabcde /xb
""".split()  # noqa: SIM905 - a list would need a line for each


@pytest.mark.parametrize("entries", [PLAIN, REGEX], ids=["plain", "regex"])
async def test_the_same_backend_gets_the_same_path(mesh, tmp_path, entries) -> None:
    documents = (
        ingress({"upstream-vhost": f"n{at}", "rewrite-target": target}, path, name=f"n{at}")
        for at, (path, target, _) in enumerate(entries)
    )
    gateway = await serve(mesh, *documents, web=lambda request: respond(body=f"{request.host} {request.path}"))
    ours = {}
    for target in TARGETS:
        answer = await gateway.call(f"GET http://a.test{target}")
        ours[target] = (answer.status, answer.headers.get("location") or answer.body.decode())
    assert ours == from_nginx(tmp_path, entries)


def from_nginx(home, entries) -> dict[str, tuple[int, str]]:
    (home / "backend").mkdir()
    with nginx(home / "backend", 'return 200 "$host $request_uri";') as backend:
        text = "port_in_redirect off;"
        for at, (path, target, locations) in enumerate(entries):
            rewrite = f'rewrite "(?i){path.lstrip("=~")}" {target} break;' if target else ""
            forward = f"proxy_set_header Host n{at}; {rewrite} proxy_pass http://{LOOPBACK}:{backend};"
            text += "".join(f"location {each} {{ {forward} }}" for each in locations)
        with nginx(home, text) as port, closing(http.client.HTTPConnection(LOOPBACK, port)) as connection:
            found = {}
            for target in TARGETS:
                connection.request("GET", target, headers={"host": "a.test"})
                response = connection.getresponse()
                body = response.read().decode()
                found[target] = (response.status, response.getheader("location") or body)
            return found

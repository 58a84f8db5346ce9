"""The label ``meshd.dev/password``, from the container to the gateway."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.explain.routing import first_filter_reply
from meshd.capture.docker.containers import HOST, PASSWORD, Container, workload_of
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.errors import ConfigError
from meshd.net.http.headers import RequestHead
from meshd.request.exchange import Exchange
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.scopes import HASH
from tests.support.builders.workloads import container

ENTRY = f"ann:{HASH}"


def protected(site, password=ENTRY):
    workload = container("shop", site)
    return attrs.evolve(workload, registration=attrs.evolve(workload.registration, password=password))


@pytest.mark.parametrize(
    ("site", "paths", "closed", "open_"),
    [
        ("a.test", "", "a.test/ A.test:80/x a.test/API a.test/apis", "a.test/api a.test/api/x b.test/"),
        ("a.test", "/x,/y/*", "a.test/x a.test//y/z", "a.test/ a.test/xy b.test/x"),
        ("b.test/x", "", "b.test/x b.test/x/y", "b.test/"),
        ("*", "", "c.test/ localhost/", "b.test/ b.test:80/"),
    ],
)
def test_the_label_protects_only_its_own_service(site, paths, closed, open_):
    others = container("other", "a.test/api", "b.test", "localhost/api"), container("shop", site)
    entries = PublishedSites(lambda *_: True).entries([*others, protected(site, f"{paths} {ENTRY}")])
    filters = compiled(tuple(each.document for each in entries), GATEWAY).listeners[0].chains[0].http.filters

    def is_closed(url):
        host, _, path = url.encode().partition(b"/")
        return first_filter_reply(filters, Exchange(None, RequestHead(b"GET", b"/" + path, host), 0.0), [].append)

    assert list(filter(is_closed, f"{closed} {open_}".split())) == closed.split()


@pytest.mark.parametrize("label", ["", "/x", "ann:b10", f"{ENTRY} {ENTRY}", f"/y {ENTRY}", f"/x/{{a}} {ENTRY}"])
def test_an_invalid_label_is_refused(label):
    with pytest.raises(ConfigError, match=PASSWORD):
        workload_of(Container(id="a", name="a", labels={HOST: "a.test/x", PASSWORD: label}))


def test_a_host_with_an_invalid_password_is_not_published():
    assert PublishedSites(lambda *_: True).entries([protected("a.test", "ann"), protected("a.test/{a}")]) == ()

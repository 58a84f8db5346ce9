"""The headers of a request on its way to a developer's sidecar. tests/control/intercepts has whole meshes."""

import pytest

from meshd.net.http.headers import Headers
from meshd.proxy.http.intercepts import Intercepts

WEB, FORGED = b"spiffe://cluster.local/ns/staging/sa/web", b"spiffe://cluster.local/ns/staging/sa/root"
CALLER, FIRST_CALLER = b"x-meshd-caller", b"x-meshd-intercepted-caller"


@pytest.mark.parametrize("caller", [[(CALLER, WEB)], []], ids=["mutual TLS", "plaintext"])
def test_a_client_cannot_forge_the_caller_that_the_developer_sees(caller):
    intercepts = Intercepts(())
    headers = Headers.of([(FIRST_CALLER, FORGED), *caller])
    intercepts.divert(headers)
    # The developer's sidecar names its own caller, which is the service's sidecar.
    headers.set(CALLER, b"spiffe://cluster.local/ns/staging/sa/api")
    intercepts.restore(headers)
    assert list(headers.items()) == caller

"""The manual's recipe for a path that takes the application's own bearer tokens."""

from __future__ import annotations

from tests.support.builders.resources import resource
from tests.support.builders.tokens import Signer
from tests.support.mesh.proxies import GATEWAY, start_proxy
from tests.support.system.pages import example

PAGE = "security/user-tokens.md"
SERVER = "{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}"
SITE = resource("Gateway", "site", f"{{selector: {{istio: ingressgateway}}, servers: [{SERVER}]}}") + resource(
    "VirtualService", "site", "{hosts: [a.test], gateways: [site], http: [{route: [{destination: {host: web}}]}]}"
)


async def test_only_the_path_takes_other_tokens(autojump_clock, nursery):
    signer = Signer()
    recipe = example(PAGE, "x-user-token").replace("https://login.example.com", f"me\n    jwks: '{signer.jwks}'")
    policy = example(PAGE, "name: with-token").partition("---")[2]
    proxy = await start_proxy(nursery, f"{SITE}{recipe}---{policy}", GATEWAY)
    own, valid = {"authorization": "Bearer own"}, f"Bearer {signer.token(aud='shop')}"
    assert await proxy.status("/hooks/build", own) == 200
    assert proxy.received("authorization") == "Bearer own"
    assert await proxy.status("/api", {"authorization": valid}) == 200
    assert await proxy.status("/", {"authorization": "Basic YTpi"}) == 200
    assert (await proxy.status("/"), await proxy.status("/api")) == (200, 403)
    for path in ("/api", "/hooks/../api", "/hooks/..%2Fapi"):
        assert await proxy.status(path, own | {"x-user-token": valid}) in {400, 401, 403}

"""Each entry of a key set or a password file works, or the proxy reports it with the reason until it is corrected."""

from __future__ import annotations

import json

import pytest
import trio

from meshd.analysis.analyzers.registry import analyze
from meshd.control.health.outages import OUTAGES
from tests.support.builders.documents import documents
from tests.support.builders.scopes import HASH, resource
from tests.support.builders.tokens import Signer, basic
from tests.support.fakes.backends import answer
from tests.support.features import needs_features
from tests.support.mesh.nginx import SETTING, ingress, secret
from tests.support.mesh.proxies import start_proxy

MD5 = "$apr1$saltsalt$LrttParrLPdxvgutaSXWJ0"
"""Of the password ``secret``."""
KEY, OTHER_KEY = Signer(), Signer(kid="other")


class Reports(dict):
    def __call__(self, problem):
        assert problem.kind in OUTAGES, "`meshd check` has a line for it"
        self[problem.key] = problem.text

    @property
    def text(self):
        return "".join(self.values())


LINES = {
    f"ann:{MD5}": "",
    f"ann:{MD5.replace('$', '$$')}": "",
    "ann:" + MD5.replace("$", "\\$"): "",
    f'"ann:{MD5}"': "",
    f"  - 'ann:{MD5.replace('$', '$$')}'  # Ann": "",
    f'ann: "{HASH}"': "",
    f"ann:{HASH} # until May: ask Bob": "",
    f"ann:{HASH}:Ann Smith": "",
    f"ann:{HASH}\nann:{HASH}": "",
    "ann:{PLAIN}secret": "",
    "ann:secret": "line 2 (ann): the hash is invalid",
    "ann:secretsecret1": "the hash is invalid",
    f"ann:{MD5[:-1]}": "the hash is invalid",
    f"ann:{HASH},eve:{HASH}": "the hash is invalid",
    "ann:$6$salt$" + "a" * 43: "the hash is invalid",
    "ann:$y$j9T$salt$hash": "the type of the hash is unsupported",
    "ann:$2y$17$" + "a" * 53: "the hash is too slow",
    "ann secret": "line 2: not USER:HASH",
    f"ann:{{PLAIN}}old\nann:{HASH}": "line 3 (ann): only the first line",
}


@pytest.mark.parametrize(("line", "reason"), LINES.items())
async def test_a_line_of_a_password_file(nursery, autojump_clock, tmp_path, line, reason):
    reports, file, text = Reports(), tmp_path / ".htpasswd", f"bob:{HASH}\n{line}\n"
    file.write_text(text)
    policy = resource("Password", "file: .htpasswd")
    proxy = await start_proxy(nursery, policy, lists=str(tmp_path), report_problem=reports)
    assert await proxy.status("/", basic("bob:secret")) == 200
    assert await proxy.status("/", basic("ann:secret")) == (401 if reason else 200)
    assert reason in reports.text if reason else not reports.text
    assert "secret" not in reports.text
    file.write_text(f"bob:{HASH}\n")
    await trio.sleep(10)
    assert not reports.text

    with_secret = documents(resource("Password", "secret: a") + secret("a", {"auth": text}))
    found = "".join(each.message for each in analyze(with_secret) if each.code == "MD0210")
    assert reason in found if reason else not found


MEMBERS = [
    ({"use": "sig", "key_ops": [], "oth": [], "x5c": []}, ""),
    ({"use": None, "key_ops": None, "alg": None, "kid": None, "d": None}, ""),
    ({"use": "", "alg": "", "n": ""}, ""),
    ({"key_ops": ["sign", "verify"]}, ""),
    ({"key_ops": ["sign"]}, "key 'k1': key_ops does not include 'verify'"),
    ({"use": "signature"}, "the use is 'signature'"),
    ({"alg": "RS256"}, "the alg 'RS256' is unsupported"),
    ({"crv": "secp256k1"}, "the curve 'secp256k1' is unsupported"),
    ({"y": KEY.jwk["x"]}, "not a valid public key"),
    ({"kty": "RSA", "e": "AQAB", "n": "w" * 171}, "RSA needs 2048 to 8192 bits, not 1024"),
]
ONLY_FETCHED = [({"kty": "AKP"}, "the type 'AKP' is unsupported"), ({"x": None}, "the member 'x' is missing")]
"""Validation rejects these in a resource."""


@pytest.mark.parametrize(
    ("is_fetched", "members", "reason"),
    [*((False, *each) for each in MEMBERS), *((True, *each) for each in (*MEMBERS, *ONLY_FETCHED))],
)
async def test_a_key_of_an_issuer(nursery, autojump_clock, is_fetched, members, reason):
    reports = Reports()
    for_encryption = OTHER_KEY.jwk | {"kid": "encrypts", "use": "enc"}
    keys = json.dumps({"keys": [OTHER_KEY.jwk, for_encryption, KEY.jwk | members]})
    proxy = await start_proxy(nursery, "", report_problem=reports)
    proxy.login.default = answer(200, keys.encode())
    source = "jwksUri: 'http://10.0.0.9/keys'" if is_fetched else f"jwks: {json.dumps(keys)}"
    proxy.load(
        resource("RequestAuthentication", f"jwtRules: [{{issuer: me, {source}}}]").replace(
            "meshd.dev", "security.istio.io"
        )
    )
    await trio.sleep(1)
    assert reason in reports.text if reason else not reports.text
    assert "encrypts" not in reports.text
    assert await proxy.status("/", {"authorization": f"Bearer {OTHER_KEY.token()}"}) == 200
    assert await proxy.status("/", {"authorization": f"Bearer {KEY.token()}"}) == (401 if reason else 200)
    proxy.load("")
    await trio.sleep(1)
    assert not reports.text


@needs_features("nginx")
@pytest.mark.parametrize(("form", "data"), [("auth-file", {"auth": "ann:secret"}), ("auth-map", {"ann": "secret"})])
def test_the_secret_of_an_ingress(form, data):
    annotations = {"auth-type": "basic", "auth-secret": "a", "auth-secret-type": form}
    (finding,) = (
        each for each in analyze(documents(SETTING + ingress(annotations) + secret("a", data))) if each.code == "MD0210"
    )
    assert "line 1 (ann): the hash is invalid" in finding.message

"""The responses that the proxy itself creates are the same in meshd's own proxy and in Envoy."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.interop.local_replies.calls import Answered
from tests.interop.local_replies.cases import Case, cases
from tests.interop.local_replies.proxies import by_envoy, by_meshd
from tests.support.builders.tokens import Signer

SIGNER = Signer()
TOKENS = {
    "expired": SIGNER.token(aud="shop", exp=1),
    "audience": SIGNER.token(aud="x"),
    "issuer": SIGNER.token(iss="unknown"),
    "signature": Signer().token(aud="shop"),
    "keys": SIGNER.token(iss="without keys"),
}
CASES = cases(TOKENS)
CALLS = [call for case in CASES for call in case.calls()]


@pytest.fixture(scope="module")
def answered() -> Mapping[str, Answered]:
    """All cases with meshd's own proxy."""
    return by_meshd(CALLS, SIGNER.jwks)


@pytest.mark.fast_sample(13)
@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_own_proxy(answered: Mapping[str, Answered], case: Case) -> None:
    for call in case.calls():
        assert answered[call.name] == case.expected(call), call.name


@pytest.mark.slow
def test_envoy(tmp_path: Path) -> None:
    found = by_envoy(CALLS, SIGNER.jwks, tmp_path)
    wrong = {
        call.name: (found[call.name], expected)
        for case in CASES
        for call in case.calls()
        if found[call.name] != (expected := case.expected(call, envoy=True))
    }
    assert not wrong, "\n".join(map(str, wrong.items()))


def test_every_difference_has_a_reason() -> None:
    assert [case.name for case in CASES if bool(case.envoy) != bool(case.because)] == []

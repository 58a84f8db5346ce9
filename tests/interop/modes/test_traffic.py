"""The guides in ``docs/traffic``."""

import pytest

from tests.interop.modes.calls import Outbound, Request
from tests.interop.modes.cases import SITE, Case, each_case, outside, site

CASES = [
    Case("ordinary mesh", site(), [Request(f"{SITE}/", {"body": "shop"}), Outbound("http://shop/", {"body": "shop"})]),
    Case("TLS origination", outside("api"), [Outbound("http://api.example.com:443/", {"api.sni": "api.example.com"})]),
]


@pytest.mark.slow
@pytest.mark.sample(4)
@each_case(CASES)
def test_all_modes_agree(compare, case):
    compare(case)

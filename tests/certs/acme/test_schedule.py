"""A renewal that goes as planned causes no warning."""

import pytest

from meshd.certs.acme.schedule import Lifetime, RenewalWindow, recommended_time, renewal_time
from meshd.certs.expiry import warning_start
from meshd.units import DAYS


@pytest.mark.parametrize("days", [1, 160 / 24, 45, 90, 200])
@pytest.mark.parametrize("draw", [0, 1])
def test_each_renewal_comes_before_the_warning(days, draw):
    lifetime = Lifetime(0, days * DAYS)
    planned = renewal_time(lifetime, draw)
    late = RenewalWindow(0.97 * lifetime.not_after, 0.99 * lifetime.not_after)
    assert planned < recommended_time(late, lifetime, planned, draw) < warning_start(0, lifetime.not_after)

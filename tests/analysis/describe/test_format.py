"""The text of ``meshd describe``."""

import pytest

from meshd.analysis.describe.format import Description, description_text
from meshd.protocol.messages.operator import InstanceTraffic


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ({}, "web-1: 0 requests/s"),
        ({"started": 940}, "web-1: 0 requests/s, 0 restarts, up for 60 s"),
        ({"restarts": 2}, "web-1: 0 requests/s, 2 restarts"),
        ({"state": "serving"}, "web-1: serving, 0 requests/s"),
        ({"state": "failed", "reason": "ImagePullBackOff", "unmeasured": True}, "web-1: failed (ImagePullBackOff)"),
    ],
)
def test_an_instance_has_restarts_only_if_its_proxy_reports_them(reported, expected):
    description = Description("Service", "web", instances=(InstanceTraffic("web-1", **reported),))
    *_, heading, line = description_text(description, 120, now=1000)
    assert (heading, line.strip()) == ("Instances, with their traffic in the last minute", expected)

"""The conformance tests of the Gateway API pass for the features that meshd reports.

See docs/develop/real-machines.md.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.interop.gateway_api.conformance_run import installed, run_suite
from tests.support.servers.kubernetes import needs_kubernetes

SUITE = os.environ.get("MESHD_GATEWAY_API_SUITE", "")
DEFINITIONS = os.environ.get("MESHD_GATEWAY_API_CRDS", "")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(3 * 3600),
    needs_kubernetes,
    pytest.mark.skipif(
        not SUITE or not DEFINITIONS,
        reason="needs the conformance tests of the Gateway API: set MESHD_GATEWAY_API_SUITE and MESHD_GATEWAY_API_CRDS",
    ),
]


def test_the_reported_features_conform(tmp_path: Path) -> None:
    with installed(tmp_path, Path(DEFINITIONS)) as cluster:
        assert run_suite(cluster, Path(SUITE).absolute()) == 0

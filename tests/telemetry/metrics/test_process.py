"""What a process says of itself."""

from __future__ import annotations

from meshd.telemetry.metrics.process import ProcessMetrics
from tests.support.fakes.telemetry import samples


def test_the_process_tells_its_configuration(registry) -> None:
    process = ProcessMetrics(registry, version="1.2.3")
    process.config("aa")
    process.config("bb")
    process.follow_certificate(lambda: (234.0, 1234.0))
    process.rejected()
    assert samples(registry, "meshd_config_version") == [({"version": "bb"}, 1)]
    assert samples(registry, "meshd_cert_expiry_timestamp_seconds") == [({}, 1234)]
    assert samples(registry, "meshd_cert_warning_timestamp_seconds") == [({}, 1034)]
    assert samples(registry, "meshd_build_info") == [({"version": "1.2.3"}, 1)]
    assert samples(registry, "istio_build") == [({"component": "proxy", "tag": "1.2.3"}, 1)]
    assert samples(registry, "meshd_config_rejected_total") == [({}, 1)]

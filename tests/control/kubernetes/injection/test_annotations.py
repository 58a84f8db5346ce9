"""The author of a pod can write any annotation. The pod is then refused with a reason, or its node accepts its flags."""

from __future__ import annotations

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.capture.node.daemon import parse_flags
from meshd.cli.capture.command import pod_config
from meshd.control.kubernetes.injection.annotations import CONFIG, USED_FIELDS
from meshd.control.kubernetes.injection.pod import inject, injection_warnings
from meshd.errors import ConfigError
from tests.control.kubernetes.pods import SIDECAR, pod, proxy_of

NAMES = st.sampled_from(
    [
        *(
            f"traffic.sidecar.istio.io/{way}{side}boundPorts"
            for way in ("include", "exclude")
            for side in ("In", "Out")
        ),
        *(f"traffic.sidecar.istio.io/{way}OutboundIPRanges" for way in ("include", "exclude")),
        *(f"traffic.sidecar.istio.io/{way}Interfaces" for way in ("exclude", "kubevirt")),
        *(
            f"sidecar.istio.io/{name}"
            for name in ("proxyCPU", "userVolume", "userVolumeMount", "proxyImage", "logLevel")
        ),
        *("prometheus.io/port", "prometheus.io/path", "readiness.status.sidecar.istio.io/periodSeconds"),
    ]
)
VALUES = st.text(max_size=6) | st.sampled_from(
    [
        *("*", "0", "80,443", "1" * 5000, "1e999", "eth0", "10.0.0.0/8", "fd00::/8", "fe80::1%a/64", ".inf", ".nan"),
        *("[]", "[1]", "{}", '{"a": {}}', '[{"name": []}]', '[{"name": {}}]', "2025-13-01", "0x" + "f" * 5000),
        *("!!binary a", "!!set {a}", "!!bool a", "!!timestamp a", "!!int ''", "&a [*a]"),
    ]
)
CONFIGS = st.builds("{}: {}".format, st.sampled_from(sorted(USED_FIELDS)), VALUES)


@pytest.mark.slow
@settings(max_examples=2000)
@given(st.tuples(NAMES, VALUES) | st.tuples(st.just(CONFIG), CONFIGS | VALUES))
def test_any_annotation_gives_a_reason_or_flags_that_the_node_accepts(annotation):
    given_pod = pod(**dict([annotation]))
    try:
        injected = inject(given_pod, attrs.evolve(SIDECAR, capture="node"))
        injection_warnings(given_pod)
    except ConfigError:
        return
    pod_config(parse_flags(proxy_of(injected)["args"][-1].partition("=")[2]))


def test_aliases_cannot_expand_to_a_huge_value():
    levels = "".join(f"a{level + 1}: &a{level + 1} [*a{level}, *a{level}]\n" for level in range(12))
    with pytest.raises(ConfigError, match="more than 500 values"):
        inject(pod(**{CONFIG: f"a0: &a0 x\n{levels}terminationDrainDuration: *a12"}), SIDECAR)
    with pytest.raises(ConfigError, match="the limit is 16384"):
        inject(pod(**{CONFIG: f"a: &a {'x' * 20_000}\nterminationDrainDuration: [*a, *a]"}), SIDECAR)

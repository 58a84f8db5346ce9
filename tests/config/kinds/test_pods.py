"""Each fact of Kubernetes is interpreted in one module."""

import pytest

from tests.support.system.paths import ROOT

FIELDS = "config/kinds/pods.py"
EVENTS = "control/sources/kubernetes/events.py"
READERS = {
    'get("restartPolicy"': FIELDS,
    '"restartPolicy") ==': FIELDS,
    '"Succeeded", "Failed"': FIELDS,
    'job-name"': FIELDS,
    'get("controller")': FIELDS,
    'spec, "serviceAccountName")': "config/model/discovery/kubernetes.py",
    'get("serviceAccountName")': "",
    "combined from similar": EVENTS,
    '"Liveness': EVENTS,
    '"involvedObject", "': EVENTS,
}


@pytest.mark.slow
def test_no_other_module_reads_these_fields():
    sources = {str(path.relative_to(ROOT / "meshd")): path.read_text() for path in (ROOT / "meshd").rglob("*.py")}
    found = {text: " ".join(name for name, source in sources.items() if text in source) for text in READERS}
    assert found == READERS

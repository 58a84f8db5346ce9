from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.applications.image import PATH, root_archive
from tests.applications.project import ADD_VISITOR, IMAGE
from tests.applications.scenarios import SCENARIOS
from tests.applications.topologies import STACKS
from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE


@pytest.fixture(scope="package")
def engine(request, tmp_path_factory):
    """One engine for all tests. Its image has the packages of CI, and those of each kind of the selected long tests."""
    if reason := reason_against(RELEASE) or ("" if shutil.which("mmdebstrap") else "needs mmdebstrap"):
        pytest.skip(reason)
    own_tests = [item for item in request.session.items if item.path.parent == Path(__file__).parent]
    long_tests = [item for item in own_tests if item.get_closest_marker("long")]
    packages = []
    for parameter, cases in (("scenario", SCENARIOS), ("stack", STACKS)):
        needs_all = any(parameter in item.fixturenames for item in long_tests)
        packages += [name for each in cases if each.in_ci or needs_all for name in each.packages]
    with started(tmp_path_factory.mktemp("applications"), RELEASE) as running:
        running.run(f"docker import --change 'ENV PATH={PATH}' {root_archive(packages)} {IMAGE}")
        running.run(ADD_VISITOR)
        yield running

"""Small cases with other programs, each a folder with a ``run.sh``, when they lie beside the project.

``MESHD_CASES`` names another place. A case needs meshd and python3 in PATH, mostly curl too, and
ends with 0 when it is right, 1 when it is wrong, 2 when it could not be tried.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.system.programs import environment

ROOT = Path(os.environ.get("MESHD_CASES") or Path(__file__).parents[3] / "shared" / "cases")
CASES = sorted(ROOT.glob("*/run.sh"))
NOT_TRIED = 2

pytestmark = pytest.mark.slow


@pytest.mark.timeout(300)
@pytest.mark.parametrize("case", CASES or [None], ids=lambda case: case.parent.name if case else "none")
def test_case(case: Path | None, tmp_path: Path) -> None:
    if case is None:
        pytest.skip("no cases are here; set MESHD_CASES to their folder")
    path = os.pathsep.join((str(Path(sys.executable).parent), os.environ.get("PATH", os.defpath)))
    played = subprocess.run(
        [case],
        env=environment(tmp_path) | {"PATH": path},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    if played.returncode == NOT_TRIED:
        pytest.skip(f"could not be tried: {played.stdout}")
    assert played.returncode == 0, played.stdout

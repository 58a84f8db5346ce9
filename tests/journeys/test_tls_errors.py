"""Run the commands of docs/troubleshoot/tls.md against a real sidecar."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.system.pages import play, steps
from tests.support.system.paths import DOCS

MESH = """
```sh
mkdir mesh
```

```sh background
meshd control --store mesh
```

```sh
meshd proxy-status
```

```sh background
meshd sidecar --service reviews --upstream 127.0.0.1:8081 --inbound 127.0.0.1:15006
```
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_page_works(place: dict[str, str], tmp_path: Path) -> None:
    text = (DOCS / "troubleshoot/tls.md").read_text(encoding="utf-8").replace("10.0.0.5", "127.0.0.1")
    told = steps(MESH + text, ("8081", "15006"))
    assert sum(step["kind"] == "sh" and step["text"].startswith("meshd cert") for step in told) == 3
    play(told, place, tmp_path)

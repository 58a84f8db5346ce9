from __future__ import annotations

import json
from functools import partial
from unittest.mock import AsyncMock

import pytest

from meshd.analysis.analyzers.registry import CODES
from meshd.app.control.console import describe_service, finding_help
from meshd.control.api.requests import Refusal
from meshd.protocol.messages.proxy import NodesResponse
from tests.support.builders.analysis import DESCRIBED_MESH, HOST
from tests.support.builders.control_parts import make_explainer
from tests.support.builders.documents import documents


async def test_a_service() -> None:
    found = documents(DESCRIBED_MESH)
    ask = partial(describe_service, lambda: make_explainer(lambda: found), AsyncMock(return_value=NodesResponse(())))
    said = json.loads(await ask({"host": HOST, "namespace": "default"}))
    assert said["ports"] == [{"number": 9080, "name": "http", "protocol": "HTTP", "target": "9080"}]
    assert said["routes"][0]["to"] == [{"cluster": f"outbound|9080|v2|{HOST}", "percent": 100.0}]
    with pytest.raises(Refusal, match="no resource or proxy belongs to a service named 'nobody'") as gone:
        await ask({"host": "nobody"})
    assert gone.value.status == 404
    with pytest.raises(Refusal, match="which service"):
        await ask({"name": HOST})


async def test_how_findings_are_mended() -> None:
    said = json.loads(await finding_help({}))
    assert said["IST0101"]["name"] == CODES["IST0101"].name
    assert all(each["meaning"] for each in said.values())

"""The results of ``meshd check`` as messages."""

from meshd.net.clients.json import decode_json
from meshd.protocol.messages.health import HealthResponse, Line
from meshd.protocol.messages.proxy import read, write


def test_the_hint_keeps_its_released_name_in_json() -> None:
    response = HealthResponse(1.0, (Line("control plane", "error", "the disk is full", hint="delete files"),))
    assert b'"mend":"delete files"' in write(response)
    assert decode_json(write(response), HealthResponse) == read(HealthResponse, write(response)) == response

"""The results of ``meshd check`` as messages."""

from meshd.net.clients.json import decode_json
from meshd.protocol.messages.health import HealthResponse, Line
from meshd.protocol.messages.proxy import read, write


    assert b'"mend":"delete files"' in write(response)
    assert decode_json(write(response), HealthResponse) == read(HealthResponse, write(response)) == response

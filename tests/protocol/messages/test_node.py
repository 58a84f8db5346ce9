"""The messages between a node agent and the control plane."""

import pytest

from meshd.errors import ConfigError
from meshd.protocol.messages.node import read_entries


@pytest.mark.parametrize("data", [b"[]", b"7", b"{"])
def test_entries_must_be_in_a_json_object(data: bytes) -> None:
    with pytest.raises(ConfigError, match="expected a JSON object"):
        read_entries(data)

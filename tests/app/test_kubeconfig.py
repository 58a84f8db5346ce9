"""The credential of a kubeconfig."""

import pytest

from meshd.app.kubeconfig import KubeAccess, api_server
from meshd.errors import ConfigError
from meshd.net.clients.service import Limits


@pytest.mark.parametrize("field", ["token", "certificate"])
def test_a_missing_file_is_named(tmp_path, field):
    with pytest.raises(ConfigError, match="gone cannot be read"):
        api_server(KubeAccess("https://127.0.0.1", **{field: tmp_path / "gone"}), Limits())

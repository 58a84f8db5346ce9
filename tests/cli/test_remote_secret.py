"""``meshd create-remote-secret``: from an account's token to the Secret by which a cluster joins."""

from __future__ import annotations

import base64
import json

import pytest

from meshd.app.control.kubernetes.remotes import cluster_access
from meshd.cli.remote_secret import remote_secret
from meshd.config.model.discovery.clusters import remote_clusters
from meshd.errors import StartError
from tests.support.builders.documents import documents

SERVER = "https://west.example:6443"


def token(**data: str) -> str:
    """As ``kubectl get -o json`` shows it."""
    encoded = {name: base64.b64encode(text.encode()).decode() for name, text in data.items()}
    return json.dumps({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "meshd-reader"}, "data": encoded})


def test_what_is_made_is_what_a_control_plane_reads() -> None:
    made = remote_secret(token(**{"token": "abc", "ca.crt": "PEM"}), "west", SERVER)
    (cluster,) = remote_clusters(documents(made), "east")
    access = cluster_access(cluster)
    assert (cluster.name, access.server, access.token, access.authority) == ("west", SERVER, "abc", "PEM")
    assert remote_clusters(documents(made), "west") == ()
    assert "abc" not in repr(cluster)


@pytest.mark.parametrize(
    ("text", "name", "server", "why"),
    [
        (token(**{"ca.crt": "PEM"}), "west", SERVER, "has no token"),
        ("nothing", "west", SERVER, "is not a Secret"),
        (token(**{"token": "abc", "ca.crt": "PEM"}), "The West", SERVER, "--name"),
        (token(**{"token": "abc", "ca.crt": "PEM"}), "west", "http://west", "--server"),
    ],
)
def test_what_it_cannot_be_made_of(text: str, name: str, server: str, why: str) -> None:
    with pytest.raises(StartError, match=why):
        remote_secret(text, name, server)

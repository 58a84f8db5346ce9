"""Where the API server of ``--store kubernetes://`` is, and who we are to it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from meshd.app.control.kubernetes.store import find_access, is_kubernetes, read_service
from meshd.app.kubeconfig import KubeAccess
from meshd.errors import ConfigError
from tests.support.builders.configurations import KUBECONFIG

POD = {"KUBERNETES_SERVICE_HOST": "10.96.0.1", "KUBERNETES_SERVICE_PORT": "443"}


def config(directory: Path, server: str) -> Path:
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / "config"
    path.write_text(KUBECONFIG.replace("10.0.0.1", server))
    return path


def test_a_store_is_a_directory_unless_it_says_otherwise() -> None:
    assert is_kubernetes(Path("kubernetes://"))
    assert is_kubernetes(Path("kubernetes:///etc/kubeconfig"))
    assert not is_kubernetes(Path("kubernetes"))
    assert not is_kubernetes(Path("/srv/kubernetes:/mesh"))


def test_the_nearest_word_counts(tmp_path: Path) -> None:
    named, message = (config(tmp_path / name, name) for name in ("named", "said"))
    usual = config(tmp_path / "home" / ".kube", "usual")
    environ = {"HOME": str(tmp_path / "home"), "KUBECONFIG": str(message), **POD}
    assert find_access(str(named), environ).server == "https://named:6443"
    assert find_access("", environ).server == "https://said:6443"
    del environ["KUBECONFIG"]
    assert find_access("", environ).server == "https://usual:6443"
    usual.unlink()
    account = tmp_path / "account"
    assert find_access("", environ, account) == KubeAccess(
        "https://10.96.0.1:443", account / "ca.crt", account / "token"
    )
    environ["KUBERNETES_SERVICE_HOST"] = "fd00::1"
    assert find_access("", environ, account).server == "https://[fd00::1]:443"


def test_nobody_says_where_it_is(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"\.kube/config cannot be read: No such file.*; give a kubeconfig"):
        find_access("", {"HOME": str(tmp_path)})
    with pytest.raises(ConfigError, match="KUBECONFIG has several files"):
        find_access("", {"KUBECONFIG": os.pathsep.join(("a", "b"))})
    (tmp_path / "broken").write_text("- 1")
    with pytest.raises(ConfigError, match="broken: is not a kubeconfig"):
        find_access(str(tmp_path / "broken"), {})


def test_a_renewed_token_is_shown_from_the_next_question_on(tmp_path: Path) -> None:
    token = tmp_path / "token"
    path = config(tmp_path, "10.0.0.1")
    path.write_text(path.read_text().replace("/run/token", str(token)))
    with pytest.raises(ConfigError, match="token cannot be read"):
        read_service(str(path), {})
    for text in ("first", "second"):
        token.write_text(f"{text}\n")
        assert read_service(str(path), {}).headers == (("authorization", f"Bearer {text}"),)

"""Real Git repositories."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.support.builders.repositories import ROUTE, SERVICE, write
from tests.support.builders.resources import deployment

needs_git = pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
needs_helm = pytest.mark.skipif(not shutil.which("helm"), reason="helm is not installed")
needs_kubectl = pytest.mark.skipif(not shutil.which("kubectl"), reason="kubectl is not installed")

SHOP = {"mesh/route.yaml": ROUTE, "mesh/service.yaml": SERVICE, "mesh/app.yaml": deployment("shop", "app: shop")}
RENAMED = SERVICE.replace("name: shop", "name: store")


def git(root: Path, *arguments: object) -> str:
    settings = ("user.name=test", "user.email=test@example.com", "protocol.file.allow=always", "commit.gpgsign=false")
    command = ["git", "-C", root, *(f for setting in settings for f in ("-c", setting)), *arguments]
    return subprocess.run(list(map(str, command)), check=True, capture_output=True, text=True).stdout


def commit(root: Path, files: Mapping[str, str]) -> Path:
    root.mkdir(exist_ok=True)
    git(write(root, files), "init", "--quiet")
    git(root, "add", "--all")
    git(root, "commit", "--quiet", "--message", "change")
    return root

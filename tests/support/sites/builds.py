"""Builds three versions of a site. In each page, ``window.more()`` loads a further part and returns its version."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.system.paths import CACHE
from tests.support.system.programs import output_of

VERSIONS = ("v1", "v2", "bad")
PYTHON = "/usr/bin/python3"
VITE = CACHE / "vite/node_modules/vite/bin/vite.js"
SERVERS = {
    "django": "-m gunicorn --bind :{port} --threads 4 --graceful-timeout 1 --chdir {directory} django_site",
    "vite": "-m http.server {port} --directory {directory}/dist",
}
"""The arguments of Python."""


def build_django(directory):
    if not Path("/usr/lib/python3/dist-packages/django").exists() or not shutil.which("gunicorn"):
        pytest.skip("needs the packages python3-django and gunicorn")
    (directory / "source").mkdir()
    script = f'window.more = async () => (await fetch("/cart")).text(); // {directory.name}'
    (directory / "source/main.js").write_text(script)
    output_of([PYTHON, shutil.copy(Path(__file__).with_name("django_site.py"), directory)])


def build_vite(directory):
    if not VITE.exists():
        pytest.skip(f"needs Vite: npm install --prefix {CACHE}/vite vite@6")
    version = directory.name
    (directory / "index.html").write_text(f'<title>{version}</title><script type="module" src="/main.js"></script>')
    (directory / "main.js").write_text('window.more = async () => (await import("./cart.js")).default;')
    (directory / "cart.js").write_text(f'export default "{version}";')
    output_of(["node", VITE, "build"], cwd=directory)
    if version == "bad":
        (chunk,) = directory.glob("dist/assets/cart-*.js")
        chunk.unlink()


def build_site(kind, directory):
    for version in VERSIONS:
        (directory / version).mkdir(parents=True)
        {"django": build_django, "vite": build_vite}[kind](directory / version)
    output_of(["chmod", "-R", "a+rX", directory])

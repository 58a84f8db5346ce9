"""The running demo: its processes, and a visitor of its page."""

from __future__ import annotations

import re
import shutil
import time
import urllib.request
from collections.abc import Callable
from http.cookiejar import CookieJar
from pathlib import Path

import attrs

from tests.support.builders.configurations import BOOKINFO_NETWORKING
from tests.support.builders.corpus import corpus_path
from tests.support.system.programs import PATIENCE, Program, Waiting


@attrs.frozen
class Demo:
    """A running demo, and the directory of its processes."""

    program: Program
    directory: Path


def processes_in(directory: Path) -> list[str]:
    """Command lines of processes that name a directory."""
    found = []
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            command = process.read_text().replace("\0", " ")
        except OSError:
            continue
        if str(directory) in command:
            found.append(command)
    return found


@attrs.frozen
class ProductPage:
    """A page."""

    text: str = attrs.field(repr=False)
    seconds: float

    @property
    def reviews(self) -> str:
        found = re.search(r"served by <code>(reviews-v\d)</code>", self.text)
        return found[1] if found else "none"

    @property
    def stars(self) -> str:
        if "Ratings service is currently unavailable" in self.text:
            return "unavailable"
        found = re.search(r'class="rating (black|red)"', self.text)
        return found[1] if found else "none"

    @property
    def isbn(self) -> str:
        found = re.search(r"ISBN-10</th><td>(\d+)", self.text)
        return found[1] if found else "none"


class Browser:
    """Somebody at the demo's door, signed in or not."""

    def __init__(self, url: str, user: str = "") -> None:
        self.url = url
        self.opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(CookieJar())
        )
        if user:
            self.opener.open(
                url.replace("/productpage", "/login"), data=f"username={user}".encode(), timeout=PATIENCE
            ).close()

    def look(self) -> ProductPage:
        began = time.monotonic()
        with self.opener.open(self.url, timeout=PATIENCE) as answer:
            return ProductPage(str(answer.read(), "utf-8"), time.monotonic() - began)

    def until(self, good: Callable[[ProductPage], bool], row: int = 6) -> None:
        """Wait until this number of pages in a row is good."""
        waiting, count = Waiting(), 0
        while count < row:
            count = count + 1 if good(page := self.look()) else 0
            if not count:
                waiting.pause(f"never: {page}")


def apply(store: Path, *names: str) -> None:
    """Copy files of the corpus into the store, unchanged."""
    for name in names:
        shutil.copyfile(corpus_path(f"{BOOKINFO_NETWORKING}/{name}.yaml"), store / f"{name}.yaml")


def shows_v1(page: ProductPage) -> bool:
    return page.reviews == "reviews-v1" and page.stars == "none"


def shows_v2(page: ProductPage) -> bool:
    return page.reviews == "reviews-v2" and page.stars == "black"


def shows_v3(page: ProductPage) -> bool:
    return page.reviews == "reviews-v3" and page.stars == "red"


def process_of(directory: Path, *words: str) -> int:
    """The process of the demo in a directory whose command line has all these words."""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            command = (process / "cmdline").read_text().split("\0")
            environ = (process / "environ").read_text()
        except OSError:
            continue
        if str(directory) in environ and "demo" not in command and all(word in command for word in words):
            return int(process.name)
    raise AssertionError(f"no process with {words}")

"""The demo, for real: its tour, Istio's own files in its store, and what it leaves behind."""

from __future__ import annotations

import os
import re
import signal
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.features.up.demo.visitor import (
    Browser,
    Demo,
    ProductPage,
    apply,
    process_of,
    processes_in,
    shows_v1,
    shows_v2,
    shows_v3,
)
from tests.support.system.http import status_and_text
from tests.support.system.programs import MAX_SIDECAR_KIB, PATIENCE, needs_linux, running, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def test_versions_take_turns(url: str) -> None:
    browser = Browser(url)
    seen: set[str] = set()
    # A version that started later than the page joins when its sidecar is ready.
    until(lambda: seen.add(browser.look().reviews) or len(seen) >= 3)
    assert seen == {"reviews-v1", "reviews-v2", "reviews-v3"}


@pytest.mark.corpus
@pytest.mark.parametrize(
    ("names", "user", "good"),
    [
        (["virtual-service-all-v1"], "", lambda page: shows_v1(page) and page.isbn == "1234567890"),
        (["virtual-service-reviews-v3"], "", shows_v3),
        (["virtual-service-reviews-v2-v3"], "", lambda page: shows_v2(page) or shows_v3(page)),
        (["virtual-service-reviews-50-v3"], "", lambda page: shows_v1(page) or shows_v3(page)),
        (["virtual-service-reviews-90-10"], "", lambda page: shows_v1(page) or shows_v2(page)),
        (["virtual-service-reviews-80-20"], "", lambda page: shows_v1(page) or shows_v2(page)),
        (["virtual-service-reviews-test-v2"], "jason", shows_v2),
        (["virtual-service-reviews-test-v2"], "", shows_v1),
        (["virtual-service-reviews-jason-v2-v3"], "jason", shows_v2),
        (["virtual-service-reviews-jason-v2-v3"], "", shows_v3),
        (["virtual-service-details-v2"], "", lambda page: page.isbn not in ("1234567890", "none")),
        (["fault-injection-details-v1"], "", lambda page: "Error fetching product details!" in page.text),
        (
            ["virtual-service-all-v1", "virtual-service-reviews-test-v2", "virtual-service-ratings-test-abort"],
            "jason",
            lambda page: page.reviews == "reviews-v2" and page.stars == "unavailable",
        ),
        (["destination-rule-reviews", "virtual-service-reviews-v3"], "", shows_v3),
        (["destination-rule-all", "virtual-service-reviews-v3"], "", shows_v3),
        (["destination-rule-all-mtls", "virtual-service-reviews-v3"], "", shows_v3),
    ],
    ids=lambda value: "+".join(value) if isinstance(value, list) else None,
)
@pytest.mark.sample(4)
def test_files_of_the_sample_are_live(
    url: str, store: Path, names: list[str], user: str, good: Callable[[ProductPage], bool]
) -> None:
    browser = Browser(url, user)
    # All at once, as `cp *.yaml store/` does; the one named last is the newest.
    apply(store, *names)
    browser.until(good, row=12)


@pytest.mark.corpus
@pytest.mark.parametrize(
    ("name", "version", "percent"),
    [
        ("reviews-50-v3", "reviews-v3", 50),
        pytest.param("reviews-90-10", "reviews-v2", 10, marks=pytest.mark.long),
        pytest.param("reviews-80-20", "reviews-v2", 20, marks=pytest.mark.long),
    ],
)
@pytest.mark.long
def test_weights(url: str, store: Path, name: str, version: str, percent: int) -> None:
    apply(store, f"virtual-service-{name}")
    browser = Browser(url)
    # An earlier test's route to the other version alone would also pass the next wait.
    browser.until(shows_v1, row=1)
    # Long enough a row that three versions taking turns cannot look like it.
    browser.until(lambda page: page.reviews in {"reviews-v1", version}, row=25)
    pages = 200
    seen = [browser.look().reviews for _ in range(pages)]
    assert set(seen) == {"reviews-v1", version}
    expected = pages * percent / 100
    spread = (expected * (1 - percent / 100)) ** 0.5
    assert abs(seen.count(version) - expected) < 5 * spread


@pytest.mark.corpus
def test_the_delay_that_jason_sees(url: str, store: Path) -> None:
    """Istio's fault-injection task: seven seconds are too many for version 2 of reviews, or rather for productpage."""
    apply(store, "virtual-service-all-v1", "virtual-service-reviews-test-v2", "virtual-service-ratings-test-delay")
    jason, nobody = Browser(url, "jason"), Browser(url)
    # Three files: a look that begins between them may wait 2.5 s for version 3, and only the next one can be as it should.
    jason.until(lambda page: page.seconds > 5.5, row=1)
    nobody.until(shows_v1)
    page = jason.look()
    assert page.seconds > 5.5
    assert "Error fetching product reviews!" in page.text
    assert shows_v1(nobody.look()), "other users get their reviews"


@pytest.mark.corpus
def test_a_broken_file_changes_nothing(url: str, store: Path) -> None:
    apply(store, "virtual-service-reviews-v3")
    browser = Browser(url)
    browser.until(shows_v3)
    (store / "virtual-service-reviews-v3.yaml").write_text("nonsense: [")
    time.sleep(0.5)
    browser.until(shows_v3)


@pytest.mark.corpus
@pytest.mark.parametrize(
    ("words", "name"),
    [
        (("meshd", "gateway"), "gateway"),
        (("meshd.features.up.demo.sidecars",), "sidecars"),
        (("meshd.features.up.demo.service", "productpage"), "productpage-v1"),
        pytest.param(("meshd.features.up.demo.service", "details", "v1"), "details-v1", marks=pytest.mark.long),
        # Each tour kills the control plane, too.
        pytest.param(("meshd", "control"), "control", marks=pytest.mark.long),
    ],
    ids=lambda value: value if isinstance(value, str) else None,
)
@pytest.mark.sample(1)
def test_whoever_is_killed_comes_back(url: str, demo: Demo, store: Path, words: tuple[str, ...], name: str) -> None:
    apply(store, "virtual-service-reviews-v3")
    browser = Browser(url)
    browser.until(shows_v3)
    deaths = demo.program.text.count(f"{name} exited (SIGKILL)")
    os.kill(process_of(demo.directory, *words), signal.SIGKILL)
    until(lambda: demo.program.text.count(f"{name} exited (SIGKILL)") > deaths)
    until(lambda: all(shows_v3(browser.look()) for _ in range(10)), "it does not come back", ignoring=OSError)
    # It lives by changes made after its return, too.
    (store / "virtual-service-reviews-v3.yaml").unlink()
    apply(store, "virtual-service-reviews-v2-v3")
    browser.until(lambda page: page.reviews == "reviews-v2", row=1)


def test_a_sidecar_has_its_own_log_and_comes_back_alone(url: str, demo: Demo) -> None:
    sidecars = process_of(demo.directory, "meshd.features.up.demo.sidecars")
    log = demo.directory / "logs/ratings-v1.sidecar.log"
    starts = re.findall(r" ready .*admin=(\S+)", log.read_text())
    assert len(set(starts)) == 1
    assert status_and_text(f"http://{starts[0]}/quitquitquit", "POST")[0] == 200
    demo.program.wait_for(r"ratings-v1.sidecar exited \(it was asked to stop\); restarting it")
    until(lambda: len(re.findall(" ready .*admin=", log.read_text())) > len(starts))
    requests = log.read_text().count("GET /ratings/")
    until(lambda: Browser(url).look() and log.read_text().count("GET /ratings/") > requests)
    assert "GET /productpage" not in log.read_text()
    assert process_of(demo.directory, "meshd.features.up.demo.sidecars") == sidecars


@needs_linux
def test_all_sidecars_need_the_memory_of_two(demo: Demo) -> None:
    status = Path(f"/proc/{process_of(demo.directory, 'meshd.features.up.demo.sidecars')}/status").read_text()
    assert int(status.partition("VmRSS:")[2].split()[0]) <= 2 * MAX_SIDECAR_KIB


@pytest.mark.long
@pytest.mark.timeout(900)
def test_two_tours_at_once_see_everything_and_leave_nothing(tmp_path: Path) -> None:
    first, second = tmp_path / "first", tmp_path / "second"
    first.mkdir()
    second.mkdir()
    with running(first, "demo", "--check") as one_tour, running(second, "demo", "--check") as other_tour:
        for tour in (one_tour, other_tour):
            assert tour.process.wait(timeout=600) == 0, tour.text
            directory = Path(tour.wait_for(r"processes in (\S+) \.\.\.")[1])
            assert not directory.exists()
            assert processes_in(directory) == []


def test_the_console_is_there(demo: Demo) -> None:
    console = demo.program.wait_for(r"map +(http://127\.0\.0\.1:\d+/#owner=\w+)\n")[1]
    assert b"<title>meshd</title>" in urllib.request.urlopen(console, timeout=PATIENCE).read()


def test_killing_the_demo_kills_its_processes(tmp_path: Path) -> None:
    with running(tmp_path, "demo", "--port", "127.0.0.1:0", "--dir", str(tmp_path / "d")) as program:
        program.wait_for("Ctrl-C stops the demo")
        program.kill()
        until(lambda: not processes_in(tmp_path / "d"))


def test_a_directory_that_cannot_be_made(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with running(tmp_path, "demo", "--dir", str(tmp_path / "file" / "d")) as program:
        assert program.wait() == 78
        assert "meshd: --dir" in program.text
        assert "Traceback" not in program.text

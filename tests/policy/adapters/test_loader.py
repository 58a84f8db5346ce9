"""When the file of an adapter is loaded again."""

import threading
import weakref

import pytest

from meshd.policy.adapters.code import describe_load_error
from meshd.policy.adapters.loader import AdapterFile


def test_a_file_without_its_last_lines_waits_for_its_writer(tmp_path):
    half = "def check(request):\n    path = request.path\n"
    (tmp_path / "a.py").write_text(f"{half}    return deny(path)\n")
    file = AdapterFile(str(tmp_path), "a.py", "check", {})
    file.read_source()
    file.note_success()
    (tmp_path / "a.py").write_text(half)
    assert [file.needs_load(now, may_retry=False) for now in range(5)] == [False, False, False, True, False]


@pytest.mark.parametrize(
    "code",
    [
        "pool = shared.open()\ndef misspelled(request): pass",
        "class adapter:\n  def __init__(self): self.pool = shared.open(); raise OSError",
    ],
    ids=["global", "instance"],
)
async def test_a_failed_load_frees_its_pools(nursery, start, shared, code):
    def open_pool():
        pool = threading.Event()
        weakref.finalize(pool, shared.events.append, "closed")
        return pool

    shared.open = open_pool
    proxy = await start(nursery, f"import shared\n{code}", "threaded: false")
    assert await proxy.status() == 500
    assert shared.events


def test_a_library_for_another_python_is_named(tmp_path):
    (tmp_path / "lib/driver").mkdir(parents=True)
    (tmp_path / "lib/driver/fast.cpython-39-darwin.so").touch()
    assert "darwin.so is for another Python" in describe_load_error(ImportError("fast"), str(tmp_path / "a.py"))

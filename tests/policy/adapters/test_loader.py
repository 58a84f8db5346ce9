"""When the file of an adapter is loaded again."""

from meshd.policy.adapters.loader import AdapterFile


def test_a_file_without_its_last_lines_waits_for_its_writer(tmp_path):
    half = "def check(request):\n    path = request.path\n"
    (tmp_path / "a.py").write_text(f"{half}    return deny(path)\n")
    file = AdapterFile(str(tmp_path), "a.py", "check", {})
    file.read_source()
    file.note_success()
    (tmp_path / "a.py").write_text(half)
    assert [file.needs_load(now, may_retry=False) for now in range(5)] == [False, False, False, True, False]

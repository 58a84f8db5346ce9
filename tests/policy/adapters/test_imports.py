"""When a changed import of a threaded adapter needs a new process."""

from meshd.policy.adapters.imports import ImportedFiles


def test_a_shorter_file_waits_for_its_writer(tmp_path):
    file = tmp_path / "db.py"
    file.write_text("allow()\ndeny()\n")
    imports = ImportedFiles()
    imports.begin_load()
    imports.end_load([str(file)], has_failed=False)
    file.write_text("allow()\n")
    assert [imports.have_changed(now) for now in range(5)] == [False, False, False, True, False]

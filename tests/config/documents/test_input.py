"""The input of commands."""

import io

from meshd.config.documents.input import standard_input


def test_each_step_of_a_command_gets_the_standard_input(monkeypatch):
    for text in (b"kind: Service", b"kind: Pod"):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text)))
        assert [standard_input(), standard_input()] == [text, text]

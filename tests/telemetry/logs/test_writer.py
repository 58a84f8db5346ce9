"""The access log's buffer: prompt, bounded, and never in the way."""

from __future__ import annotations

import errno
import os
import tty
from pathlib import Path

import pytest
import trio
import trio.testing

from meshd.errors import StartError
from meshd.telemetry.logs.writer import MAX_FILES, MAX_PENDING_LINES, RENDER_BATCH, LogStatistics, LogWriter, open_sink
from tests.support.fakes.telemetry import FakeSink


@pytest.fixture
async def sink():
    return FakeSink()


@pytest.fixture
def writer(sink, nursery):
    writer = LogWriter(sink)
    nursery.start_soon(writer.run)
    return writer


async def test_lines_wait_a_second_at_most(writer, autojump_clock, sink) -> None:
    start = trio.current_time()
    await trio.sleep(5)
    writer.append(b"a\n")
    await trio.sleep(0.4)
    writer.append(b"b\n")
    await trio.sleep(10)
    assert [data for _, data in sink.data] == [b"a\nb\n"]
    assert sink.data[0][0] - start == pytest.approx(6.0)
    assert writer.statistics() == LogStatistics(buffered=0, written=2, dropped=0)


async def test_a_full_buffer_is_written_at_once(writer, autojump_clock, monkeypatch, sink) -> None:
    monkeypatch.setattr("meshd.telemetry.logs.writer.FLUSH_BYTES", 10)
    start = trio.current_time()
    for _ in range(3):
        writer.append(b"1234\n")
    await trio.testing.wait_all_tasks_blocked()
    assert [(at - start, data) for at, data in sink.data] == [(0.0, b"1234\n" * 3)]


async def test_a_sink_that_blocks_costs_lines_and_nothing_else(writer, autojump_clock, monkeypatch, sink) -> None:
    sink.gate = trio.Event()
    monkeypatch.setattr("meshd.telemetry.logs.writer.BUFFER_LIMIT", 50)
    writer.append(b"first 890\n")
    await trio.sleep(2)
    for _ in range(8):
        writer.append(b"123456789\n")
    assert writer.statistics() == LogStatistics(buffered=5, written=0, dropped=3)
    sink.gate.set()
    await trio.sleep(2)
    assert [data for _, data in sink.data] == [b"first 890\n", b"123456789\n" * 5]


async def test_a_full_disk_is_said_once_and_lived_with(writer, autojump_clock, caplog, sink) -> None:
    sink.errors = [OSError(errno.ENOSPC, "No space left on device") for _ in range(2)]
    for _ in range(3):
        writer.append(b"x\n")
        await trio.sleep(2)
    assert [record.message for record in caplog.records] == ["the access log cannot be written"]
    assert writer.statistics() == LogStatistics(buffered=0, written=1, dropped=2)


async def test_the_last_flush_takes_what_is_left(sink) -> None:
    writer = LogWriter(sink)
    writer.append(b"x\n")
    await writer.flush()
    await writer.flush()
    writer.reopen()
    writer.close()
    assert [data for _, data in sink.data] == [b"x\n"]
    assert (sink.reopened, sink.closed) == (1, True)


async def test_a_file_is_appended_to_and_followed_when_it_is_rotated(tmp_path: Path) -> None:
    path = tmp_path / "access.log"
    path.write_bytes(b"before\n")
    sink = open_sink(str(path))
    await sink.write(b"one\n")
    path.rename(tmp_path / "access.log.1")
    await sink.write(b"two\n")
    sink.reopen()
    await sink.write(b"three\n")
    sink.close()
    sink.close()
    assert (tmp_path / "access.log.1").read_bytes() == b"before\none\ntwo\n"
    assert path.read_bytes() == b"three\n"
    assert oct(path.stat().st_mode & 0o777) == "0o640"


async def test_a_file_that_cannot_be_reopened_goes_on_where_it_was(tmp_path: Path) -> None:
    folder = tmp_path / "logs"
    folder.mkdir()
    sink = open_sink(str(folder / "access.log"))
    folder.rename(tmp_path / "moved")
    sink.reopen()
    with pytest.raises(FileNotFoundError):
        await sink.write(b"lost\n")
    (tmp_path / "moved").rename(folder)
    await sink.write(b"kept\n")
    sink.close()
    assert (folder / "access.log").read_bytes() == b"kept\n"


@pytest.mark.parametrize("target", ["{}", "{}/none/access.log"])
def test_a_path_that_cannot_be_written_is_refused(tmp_path: Path, target: str) -> None:
    with pytest.raises(StartError, match="cannot write the access log") as refused:
        open_sink(target.format(tmp_path))
    assert refused.value.exit_code == 78


async def test_a_pipe_may_get_its_reader_later(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    sink = open_sink(str(tmp_path / "pipe"))
    with pytest.raises(OSError, match=os.strerror(errno.ENXIO)):
        await sink.write(b"lost")
    with os.fdopen(os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        await sink.write(b"line")
        sink.close()
        assert reader.read() == b"line"


async def test_a_line_cut_off_by_an_error_does_not_swallow_the_next(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    path = tmp_path / "access.log"
    sink = open_sink(str(path))
    real = os.write
    left = [6]  # bytes that still fit

    def full(descriptor: int, data: memoryview) -> int:
        if not left:
            raise OSError(errno.ENOSPC, "No space left on device")
        return real(descriptor, data[: left.pop()])

    monkeypatch.setattr(os, "write", full)
    with pytest.raises(OSError, match="No space"):
        await sink.write(b"one\ntwo\n")
    with pytest.raises(OSError, match="No space"):
        await sink.write(b"lost\n")
    monkeypatch.setattr(os, "write", real)
    await sink.write(b"three\n")
    await sink.write(b"four\n")
    sink.close()
    assert path.read_bytes() == b"one\ntw\nthree\nfour\n"


async def test_stdout_that_nobody_reads_does_not_hold_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    reader, pipe = os.pipe()
    os.set_blocking(pipe, False)
    sink = open_sink("-")
    monkeypatch.setattr(sink, "_descriptor", pipe)
    line = b"x" * 1023 + b"\n"
    drained = 0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sink.write, line * 200)
        # More than a pipe holds: the writer waits in its thread while this task goes on.
        with trio.fail_after(30):
            while drained < 200 * len(line):
                drained += len(await trio.to_thread.run_sync(os.read, reader, 65536))
    os.close(reader)
    with pytest.raises(BrokenPipeError):
        await sink.write(line)
    os.close(pipe)
    assert drained == 200 * len(line)


async def test_a_terminal_gets_its_lines_too(monkeypatch: pytest.MonkeyPatch) -> None:
    reader, terminal = os.openpty()
    tty.setraw(terminal)
    sink = open_sink("-")
    monkeypatch.setattr(sink, "_descriptor", terminal)
    await sink.write(b"one\ntwo\n")
    assert os.read(reader, 100) == b"one\ntwo\n"
    os.close(reader)
    os.close(terminal)


async def test_lines_to_be_rendered_later_are_rendered_in_batches_and_in_order(autojump_clock: object, sink) -> None:
    writer = LogWriter(sink)
    rendered: list[int] = []

    def render(number: int) -> bytes:
        rendered.append(number)
        return b"%d\n" % number

    async with trio.open_nursery() as nursery:
        nursery.start_soon(writer.run)
        await trio.testing.wait_all_tasks_blocked()
        for number in range(RENDER_BATCH - 1):
            writer.append_later(render, number)
        await trio.testing.wait_all_tasks_blocked()
        assert rendered == []
        assert writer.statistics().buffered == RENDER_BATCH - 1
        writer.append_later(render, RENDER_BATCH - 1)
        assert rendered == [], "whoever asks for a line must not wait for a batch of them"
        await trio.testing.wait_all_tasks_blocked()
        assert rendered == list(range(RENDER_BATCH))
        nursery.cancel_scope.cancel()
    writer.append_later(render, RENDER_BATCH)
    await writer.flush()
    assert b"".join(data for _, data in sink.data) == b"".join(b"%d\n" % number for number in range(RENDER_BATCH + 1))
    assert writer.statistics().written == RENDER_BATCH + 1


@pytest.mark.usefixtures("expected_bugs")
async def test_a_line_that_cannot_be_rendered_costs_only_itself(writer, autojump_clock, caplog, sink) -> None:
    await trio.testing.wait_all_tasks_blocked()
    for number in range(2 * RENDER_BATCH):
        # Every eighth divides by nothing.
        writer.append_later(lambda each: b"%d\n" % (each // (each % 8)), number)
        await trio.sleep(0.1)
    await trio.sleep(2)
    assert b"".join(data for _, data in sink.data).count(b"\n") == 2 * RENDER_BATCH * 7 // 8
    assert writer.statistics() == LogStatistics(
        buffered=0, written=2 * RENDER_BATCH * 7 // 8, dropped=2 * RENDER_BATCH // 8
    )
    assert "ZeroDivisionError" in caplog.text


def test_lines_do_not_pile_up_when_nobody_finds_the_time() -> None:
    rendered: list[int] = []
    writer = LogWriter(FakeSink())

    def render(number: int) -> bytes:
        rendered.append(number)
        return b"\n"

    for number in range(MAX_PENDING_LINES):
        assert rendered == []
        writer.append_later(render, number)
    assert rendered == list(range(MAX_PENDING_LINES))


async def test_one_line_to_be_rendered_later_does_not_wait_for_ever(writer, autojump_clock, sink) -> None:
    writer.append_later(lambda: b"alone\n")
    await trio.sleep(1.5)
    assert [data for _, data in sink.data] == [b"alone\n"]


def contents(folder: Path) -> dict[str, str]:
    return {each.name: each.read_text() for each in folder.iterdir()}


async def test_other_files_are_written_beside_and_followed(autojump_clock: object, tmp_path: Path) -> None:
    sink, path = FakeSink(), tmp_path / "errors.log"
    writer = LogWriter(sink)
    early = writer.for_file(str(path))
    assert writer.for_file(str(path)) is early
    assert not path.exists()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writer.run)
        await trio.testing.wait_all_tasks_blocked()
        late = writer.for_file(str(tmp_path / "late.log"))
        early.append(b"a\n")
        late.append(b"b\n")
        await trio.sleep(2)
        path.rename(tmp_path / "errors.log.1")
        early.append(b"c\n")
        await trio.sleep(2)
        early.append(b"d\n")
        writer.close_file(str(path))
        await trio.testing.wait_all_tasks_blocked()
        late.append(b"e\n")
        await writer.flush()
        nursery.cancel_scope.cancel()
    writer.close_file(str(tmp_path / "late.log"))
    assert contents(tmp_path) == {
        "errors.log": "c\nd\n",
        "errors.log.1": "a\n",
        "late.log": "b\ne\n",
    }
    assert sink.data == []


async def test_a_pipe_that_nobody_reads_costs_its_lines(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    os.mkfifo(tmp_path / "pipe")
    writer = LogWriter(FakeSink()).for_file(str(tmp_path / "pipe"))
    writer.append(b"a\n")
    await writer.flush()
    assert writer.statistics().dropped == 1
    assert [record.message for record in caplog.records] == ["the access log cannot be written"]


def test_files_beside_are_few(caplog: pytest.LogCaptureFixture) -> None:
    writer = LogWriter(FakeSink())
    files = {id(writer.for_file(f"/{number}")) for number in range(MAX_FILES)}
    assert len(files) == MAX_FILES
    assert writer.for_file("/more") is writer
    assert len(caplog.records) == 1

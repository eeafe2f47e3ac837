"""Checkpoint files are copied consistently, and files from several calls or ranks are grouped into one checkpoint."""

import hashlib
import os
import random

import pytest

from engineersofai_platform import _checkpoints
from engineersofai_platform._tracking import journal


def test_a_file_that_changes_during_the_copy_is_copied_again(tmp_path, monkeypatch):
    file, files = tmp_path / "model", tmp_path / "files"
    file.write_text("half")
    store_file = _checkpoints.store_file
    rest = [" and the rest"]

    def store_while_another_process_writes(folder, source):
        stored = store_file(folder, source)
        if rest:
            file.write_text(file.read_text() + rest.pop())
        return stored

    monkeypatch.setattr(_checkpoints, "store_file", store_while_another_process_writes)
    (copy,) = _checkpoints.snapshot([str(file)], str(files))
    assert (files / copy.sha256).read_text() == "half and the rest"

    rest += ["more"] * 10
    monkeypatch.setattr(_checkpoints, "RETRY_DELAYS", (0, 0))
    with pytest.raises(OSError, match="keep changing"):
        _checkpoints.snapshot([str(file)], str(files))
    assert os.listdir(files) == [copy.sha256]


@pytest.mark.parametrize(
    ("rank", "path", "count"),
    [(0, "model.pt", 1), (0, "shard-00.pt", 4), (0, "lora-rank8.pt", 1), (2, "model.pt", 2), (3, "part3.pt", 4)],
)
def test_number_of_checkpoint_parts_is_inferred_from_rank_and_file_name(monkeypatch, rank, path, count):
    for name, value in {"RANK": rank, "WORLD_SIZE": 4, "PET_NNODES": 2}.items():
        monkeypatch.setenv(name, str(value))
    assert _checkpoints.Sequence().shard([path], [], 1, None, 0)["count"] == count


def test_stop_waits_until_a_checkpoint_saved_in_two_calls_is_complete():
    sequence = _checkpoints.Sequence()
    calls = [
        (sequence.shard([path], [], None, None, 0)["sequence"], sequence.expects_more())
        for path in ("model-1", "optimizer-1", "model-2", "optimizer-2")
    ]
    assert calls == [(0, False), (0, False), (1, True), (1, False)]


@pytest.mark.parametrize("size", [0, journal.BLOCK_BYTES, 300 * journal.BLOCK_BYTES + 1])
def test_a_file_of_several_blocks_is_stored_under_its_hash(tmp_path, size):
    content = random.Random(size).randbytes(size)
    (tmp_path / "weights").write_bytes(content)
    sha256 = hashlib.sha256(content).hexdigest()
    assert journal.store_file(str(tmp_path), str(tmp_path / "weights")) == (sha256, size)
    assert (tmp_path / sha256).read_bytes() == content


@pytest.mark.parametrize(
    ("name", "content", "copies"),
    [
        ("gpu.log", b"busy", 1),
        ("events.out.tfevents.1", b"\0", 1),
        ("history.csv", b"1,2", 4),
        ("stdout", b"epoch", 4),
        ("trace.db", b"\0", 5),
        ("rank1.pt", b"\0", None),
        ("part1", bytes(100), None),
    ],
)
def test_growing_logs_are_copied_as_they_are_but_weights_are_not(tmp_path, monkeypatch, name, content, copies):
    folder, files = tmp_path / "out", tmp_path / "files"
    folder.mkdir()
    (folder / "weights").write_bytes(bytes(1000))
    (folder / name).write_bytes(content)
    copied = []

    def store_while_the_file_grows(staging, source):
        copied.append(os.path.basename(source))
        with open(folder / name, "ab") as file:
            file.write(content)
        return journal.store_file(staging, source)

    monkeypatch.setattr(_checkpoints, "store_file", store_while_the_file_grows)
    monkeypatch.setattr(_checkpoints, "RETRY_DELAYS", (0, 0, 0, 0))
    if copies is None:
        with pytest.raises(OSError, match=f"keep changing, such as .*{name}"):
            _checkpoints.snapshot([str(folder)], str(files))
        return

    # The second snapshot does not wait for the same file again.
    for expected in (copies, 1):
        copied.clear()
        stored = _checkpoints.snapshot([str(folder)], str(files))
        assert {file.name for file in stored if (files / file.sha256).exists()} == {"out/weights", f"out/{name}"}
        assert (copied.count("weights"), copied.count(name)) == (1, expected)

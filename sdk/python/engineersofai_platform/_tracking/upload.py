"""Uploads one writer's journal in order, each record exactly once.

The background sender and `sync` both use this. The last acknowledged sequence number is stored in the `watermark` file,
so any process can resume the upload.
"""

from __future__ import annotations

import contextlib
import json
import os
import re

from .._client import blobs
from .._client.transport import Client, Rejected, quoted
from .._errors import notify

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional

# The API allows 4 MiB per request. Smaller batches get faster responses.
BATCH_BYTES = 2 * 1024 * 1024
# The server's size limit for one record.
MAX_LINE_BYTES = 4 * 1024 * 1024
# Largest plausible jump between sequence numbers. A larger jump means that the journal is corrupt.
MAX_GAP = 1 << 32
_HEAD = re.compile(rb'\{"s":([1-9]\d{0,18}),"k":"(\w+)"')
_SEGMENT = re.compile(r"\d{8}\.ndjson")


class Uploader:
    """The upload state of one writer's journal."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.writer = os.path.basename(folder)
        self.run = os.path.basename(os.path.dirname(folder))
        self.results: dict[int, dict[str, Any]] = {}
        self.sent = 0
        self.rejected = 0
        self.watermark = self._load_watermark()
        self._segment = 1
        self._offset = 0
        self._reached = 0
        self._reported_lines: set[tuple[str, int]] = set()
        self._batch_bytes = BATCH_BYTES
        self._conflicts = 0

    def _load_watermark(self) -> int:
        try:
            with open(os.path.join(self.folder, "watermark"), encoding="ascii") as file:
                stored = int(file.read().strip() or 0)
        except (OSError, ValueError):
            return 0
        # Ignore a saved upload position (watermark) past the journal's end: it is corrupt and would skip records.
        # Resending is harmless.
        for number in reversed(self.segments()):
            with contextlib.suppress(OSError), open(os.path.join(self.folder, f"{number:08d}.ndjson"), "rb") as segment:
                segment.seek(max(0, os.fstat(segment.fileno()).st_size - BATCH_BYTES))
                for last, _ in filter(None, map(parse, reversed(segment.readlines()))):
                    return stored if stored <= last else 0
        return stored

    def segments(self) -> list[int]:
        """Returns the numbers of the existing segment files, sorted."""
        try:
            names = os.listdir(self.folder)
        except OSError:
            return []
        return sorted(int(name[:8]) for name in names if _SEGMENT.fullmatch(name))

    def _read(self) -> list[tuple[int, str, bytes]]:
        """Reads the next complete lines above the watermark, and advances the read position."""
        while True:
            # Check for the `closed` file before reading: if it exists, no more data can follow.
            ended = os.path.exists(os.path.join(self.folder, "closed"))
            segments = self.segments()
            path = os.path.join(self.folder, f"{self._segment:08d}.ndjson")
            content = b""
            try:
                with open(path, "rb") as file:
                    file.seek(self._offset)
                    content = file.read(self._batch_bytes)
                    if content and b"\n" not in content:
                        content += file.readline()
            except FileNotFoundError:
                pass
            end = content.rfind(b"\n") + 1
            if end:
                lines, consumed = self._validate_lines(path, content[:end], self._offset, ended)
                self._offset += consumed
                if lines or not consumed:
                    return lines
                continue
            later = [number for number in segments if number > self._segment]
            if not later:
                return []
            self._segment, self._offset = later[0], 0

    def _validate_lines(
        self, path: str, content: bytes, offset: int, ended: bool
    ) -> tuple[list[tuple[int, str, bytes]], int]:
        """Returns a gapless sequence of valid lines, and the number of bytes consumed.

        Invalid lines are skipped or replaced by `lost` records, because they would block all later lines
        (docs/reference/journal.md). A line whose sequence number jumps is not consumed until the next line arrives or
        the journal is closed.
        """
        numbered = []
        begin, consumed = offset, len(content)
        for line in content.split(b"\n"):
            if line.strip():
                numbered.append((offset, line, parse(line)))
            offset += len(line) + 1
        lines: list[tuple[int, str, bytes]] = []
        reached = max(self.watermark, self._reached)
        for at, (position, line, parsed) in enumerate(numbered):
            if parsed is None:
                self._report_skipped(path, position, f"it has no sequence number: {line[:60]!r}")
                continue
            sequence, kind = parsed
            if sequence <= reached:
                continue
            if sequence > reached + 1:
                # If the next line does not continue from this sequence number, the number itself is corrupt.
                later = next((after[0] for _, _, after in numbered[at + 1 :] if after is not None), None)
                if later is None:
                    later = self._next_sequence(begin + len(content))
                too_far = sequence - reached > MAX_GAP
                if later is None and not ended and not too_far:
                    consumed = position - begin
                    break
                if too_far or (later is not None and later <= sequence):
                    self._report_skipped(path, position, f"unexpected sequence number {sequence} after {reached}")
                    continue
                explanation = f"records {reached + 1} to {sequence - 1} are not in the journal"
                lines.append((sequence - 1, "lost", _lost(reached + 1, sequence - 1, explanation)))
            if len(line) > MAX_LINE_BYTES:
                explanation = f"the record has {len(line)} bytes, at most {MAX_LINE_BYTES}; log it in parts"
                kind, line = "lost", _lost(sequence, sequence, explanation)
            lines.append((sequence, kind, line))
            reached = sequence
        self._reached = reached
        return lines, consumed

    def _next_sequence(self, offset: int) -> Optional[int]:
        """Returns the first sequence number after `offset` in the current segment, or in a later segment."""
        for number in self.segments():
            if number < self._segment:
                continue
            try:
                with open(os.path.join(self.folder, f"{number:08d}.ndjson"), "rb") as file:
                    file.seek(offset if number == self._segment else 0)
                    for line in file:
                        parsed = parse(line) if line.endswith(b"\n") else None
                        if parsed is not None:
                            return parsed[0]
            except FileNotFoundError:
                # Skip a segment file that another sender has already uploaded and deleted.
                continue
        return None

    def _report_skipped(self, path: str, position: int, explanation: str) -> None:
        """Reports a skipped line once, even if it is read again."""
        if (path, position) not in self._reported_lines:
            self._reported_lines.add((path, position))
            self.rejected += 1
            notify(f"run {self.run}: the line at byte {position} of {path} was not recorded: {explanation}")

    def _rewind(self) -> None:
        segments = self.segments()
        self._segment, self._offset, self._reached = (segments[0] if segments else 1), 0, 0

    def step(self, client: Client) -> bool:
        """Sends one batch, or returns False if none is left. Raises Unreachable or Rejected."""
        position = (self._segment, self._offset, self._reached)
        lines = self._read()
        if not lines:
            return False
        try:
            for at, (sequence, kind, line) in enumerate(lines):
                if kind in ("artifact", "model"):
                    explanation = self._upload(client, line)
                    if explanation is not None:
                        lines[at] = (sequence, "lost", _lost(sequence, sequence, explanation))
            body = b"\n".join(line for _, _, line in lines) + b"\n"
            result_for = client.expect(
                "POST",
                f"/v1/tracking/{quoted(self.run)}/journal?writer={quoted(self.writer)}",
                body,
                kind="application/x-ndjson",
            )
            self._handle_response(client, lines, result_for)
        except Rejected as rejection:
            self._segment, self._offset, self._reached = position
            if rejection.status == 409:
                return self._after_conflict(rejection)
            if rejection.status == 413 and self._batch_bytes > 64 * 1024:
                self._batch_bytes //= 4
                return True
            raise
        except Exception:
            self._segment, self._offset, self._reached = position
            raise
        self._conflicts = 0
        return True

    def _after_conflict(self, rejection: Rejected) -> bool:
        """Rewinds to the server's watermark, which is lower than the local one."""
        self._conflicts += 1
        named = rejection.body.get("watermark")
        if not isinstance(named, int):
            found = re.search(r"(?:watermark|does not follow)\D{0,20}(\d+)", json.dumps(rejection.body))
            named = int(found.group(1)) if found else 0
        if self._conflicts > 5:
            raise rejection
        self.watermark = named
        self._rewind()
        return True

    def _upload(self, client: Client, line: bytes) -> Optional[str]:
        """Uploads the files that a record refers to. Returns the reason if one is permanently rejected."""
        for entry in _files(line):
            address = entry.get("sha256")
            if not isinstance(address, str) or not re.fullmatch(r"[0-9a-f]{64}", address):
                continue
            try:
                path = os.path.join(os.path.dirname(self.folder), "files", address)
                blobs.upload(client, address, path, str(entry.get("path")))
            except Rejected as rejection:
                if rejection.status in (401, 403):
                    raise
                # The caller substitutes a `lost` record, so that later records are not blocked.
                return f"the upload of {entry.get('path')!r} was rejected: {rejection.message}"
            except FileNotFoundError:
                notify(f"run {self.run}: cannot upload {entry.get('path')!r}: its local copy is missing")
        return None

    def _handle_response(self, client: Client, lines: list[tuple[int, str, bytes]], result_for: dict[str, Any]) -> None:
        watermark = result_for.get("watermark")
        reached = watermark if isinstance(watermark, int) else lines[-1][0]
        results = [result for result in result_for.get("results") or [] if isinstance(result, dict)]
        for result in results:
            sequence = result.get("sequence")
            if isinstance(sequence, int):
                self.results[sequence] = result
                if result.get("error"):
                    self.rejected += 1
                    notify(f"run {self.run}: record {sequence} was rejected: {result['error']}")
        for sequence, kind, line in lines:
            if kind == "model" and sequence <= reached and sequence not in self.results:
                found = self._version_of(client, sequence, line)
                if found:
                    self.results[sequence] = found
                    results.append(found)
        # Save the results before the watermark. After a crash in between, the same lines are sent again.
        if results:
            with open(os.path.join(self.folder, "results.ndjson"), "a", encoding="utf-8") as file:
                file.write("".join(json.dumps(result, separators=(",", ":")) + "\n" for result in results))
        if reached < lines[-1][0]:
            # The server accepted only part of the batch, so send the rest again.
            self._rewind()
        self.sent += sum(1 for sequence, _, _ in lines if sequence <= reached)
        self.watermark = max(self.watermark, reached)
        try:
            self._save_watermark()
            self._delete_uploaded(lines)
        except OSError:
            # Ignore a disk error, such as a full disk: the lines are resent later, and the server drops duplicates.
            pass

    def _version_of(self, client: Client, sequence: int, line: bytes) -> Optional[dict[str, Any]]:
        """Looks up a model's version number after the response that contained it was lost."""
        record = _record(line)
        manifest = record.get("manifest")
        identity = manifest.get("id") if isinstance(manifest, dict) else None
        try:
            view = client.expect("GET", f"/v1/models/{quoted(str(record.get('name')))}")
        except Rejected:
            return None
        for version in view.get("versions") or []:  # type: ignore[attr-defined]
            if identity and version.get("manifest", {}).get("id") == identity:
                return {"sequence": sequence, "model": record.get("name"), "version": version.get("version")}
        return None

    def _save_watermark(self) -> None:
        path = os.path.join(self.folder, "watermark")
        temporary = f"{path}.{os.getpid()}"
        with open(temporary, "w", encoding="ascii") as file:
            file.write(str(self.watermark))
        os.replace(temporary, path)

    def _delete_uploaded(self, lines: list[tuple[int, str, bytes]]) -> None:
        """Deletes the files and segments that have been uploaded."""
        for sequence, kind, line in lines:
            if kind in ("artifact", "model") and sequence <= self.watermark:
                for entry in _files(line):
                    # Deleting is safe even if a later record refers to this file: the server has it now.
                    _delete(os.path.join(os.path.dirname(self.folder), "files", str(entry.get("sha256"))))
        for number in self.segments():
            if number < self._segment:
                _delete(os.path.join(self.folder, f"{number:08d}.ndjson"))

    def clear(self) -> None:
        """Removes the folder of a journal that is closed and fully uploaded."""
        import shutil

        shutil.rmtree(self.folder, ignore_errors=True)
        run_folder = os.path.dirname(self.folder)
        for folder in (os.path.join(run_folder, "files"), run_folder):
            try:
                os.rmdir(folder)
            except OSError:
                break


def parse(line: bytes) -> Optional[tuple[int, str]]:
    """Returns a line's sequence number and kind, or None if it has no valid sequence number."""
    head = _HEAD.match(line)
    if head:
        return int(head.group(1)), head.group(2).decode()
    record = _record(line)
    sequence = record.get("s")
    if isinstance(sequence, int) and not isinstance(sequence, bool) and sequence > 0:
        return sequence, str(record.get("k"))
    return None


def _record(line: bytes) -> dict[str, Any]:
    try:
        record = json.loads(line)
    except (ValueError, RecursionError):
        return {}
    return record if isinstance(record, dict) else {}


def _files(line: bytes) -> list[dict[str, Any]]:
    """Returns the file entries of an artifact or model record."""
    record = _record(line)
    files = record.get("files") if record.get("k") == "model" else [record]
    return [entry for entry in files if isinstance(entry, dict)] if isinstance(files, list) else []


def _lost(first: int, through: int, explanation: str) -> bytes:
    """Builds a `lost` record that replaces the records from `first` to `through`."""
    record = {"s": first, "through": through, "k": "lost", "why": explanation}
    return json.dumps(record, separators=(",", ":")).encode()


def _delete(path: str) -> None:
    try:
        os.unlink(path)
    except OSError:
        pass

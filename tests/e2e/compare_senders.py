"""Checks that the SDK and `platform sync` send the same records and files, and leave the same spool.

The SDK has a sender of its own because it must work without the binary. Usage: compare_senders.py BINARY
"""

import hashlib
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

FIRST, SECOND = "00000001.ndjson", "00000002.ndjson"


def record(sequence, kind, **fields):
    return json.dumps({"s": sequence, "k": kind, **fields}, separators=(",", ":")) + "\n"


def tags(*sequences):
    return "".join(record(sequence, "tags", tags={}) for sequence in sequences)


def file(content):
    return {"path": content, "sha256": hashlib.sha256(content.encode()).hexdigest(), "size_bytes": len(content)}


def spooled(content):
    return "../files/" + file(content)["sha256"]


# For each run: the files in its writer's folder, and the kinds of the records that must arrive.
CASES = {
    "segments": ({FIRST: tags(1, 2), SECOND: tags(3), "closed": ""}, "tags tags tags"),
    "dead-writer": ({FIRST: record(1, "open") + tags(2) + '{"s":3,'}, "open tags close"),
    "no-sequence": ({FIRST: tags(1) + 'garbage\n\0\0\n\n{"s":0}\n' + tags(2)}, "tags tags"),
    "malformed": ({FIRST: '{"s":1,"k":"points","keys\n' + tags(2)}, "malformed tags"),
    "duplicate": ({FIRST: tags(1, 2, 2, 3)}, "tags tags tags"),
    "gaps": ({FIRST: tags(1, 4), SECOND: tags(5, 9)}, "tags lost tags tags lost tags"),
    "damaged-sequence": ({FIRST: tags(1, 400), SECOND: tags(3, 1 << 40)}, "tags lost tags"),
    "too-long": ({FIRST: record(1, "tags", x="x" * (5 << 20)) + tags(2)}, "lost tags"),
    "conflict": ({FIRST: tags(1, 2, 3), "watermark": "2"}, "tags tags tags"),
    "corrupt-watermark": ({FIRST: tags(1, 2), "watermark": "9"}, "tags tags"),
    "no-watermark": ({SECOND: tags(3, 4), "closed": ""}, "lost tags tags"),
    "artifact": ({FIRST: record(1, "artifact", **file("a")), spooled("a"): "a"}, "artifact"),
    "model": ({FIRST: record(1, "model", name="m", files=[file("b")]), spooled("b"): "b"}, "model"),
    "damaged-file": ({FIRST: record(1, "artifact", **file("c")) + tags(2), spooled("c"): "x"}, "lost tags"),
    "missing-file": ({FIRST: record(1, "artifact", **file("d"))}, "artifact"),
    "rejected": ({FIRST: tags(1)}, ""),
}


def parse(line):
    try:
        return json.loads(line)
    except ValueError:
        return {"s": int(re.search(rb"\d+", line)[0]), "k": "malformed", "line": line}


class Store(BaseHTTPRequestHandler):
    """Records what arrives. Like the real store, it rejects gaps and wrong hashes."""

    def log_message(self, *arguments):
        pass

    def body(self):
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def respond(self, status, **fields):
        body = json.dumps(fields).encode() if fields else b""
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_HEAD(self):
        self.respond(404)

    do_GET = do_HEAD

    def do_PUT(self):
        body = self.body()
        sha256 = hashlib.sha256(body).hexdigest()
        if not self.path.endswith(sha256):
            return self.respond(400, code="invalid", message="wrong hash")
        self.server.files.add(body)
        return self.respond(200, sha256=sha256, size_bytes=len(body))

    def do_POST(self):
        run, lines = self.path.split("/")[3], self.body().splitlines()
        if run == "rejected":
            return self.respond(403, code="forbidden", message="not yours")
        stored = self.server.records[run]
        watermark = stored[-1].get("through", stored[-1]["s"]) if stored else 0
        for new in map(parse, lines):
            if new["s"] > watermark + 1:
                return self.respond(409, code="conflict", message="gap", watermark=watermark)
            stored.append(new)
            watermark = new.get("through", new["s"])
        return self.respond(200, watermark=watermark, results=[])


def sync(*program):
    """Sends all cases to a new store. Returns the records by run, and the files left in the spool."""
    with tempfile.TemporaryDirectory() as home, ThreadingHTTPServer(("127.0.0.1", 0), Store) as server:
        spool = Path(home, "spool")
        for run, (files, _) in CASES.items():
            for name, content in files.items():
                path = spool / run / "w-0123456789abcdef" / name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(content)
                # Use a fixed modification time, because it becomes the run's end time if the writing process died.
                os.utime(path, (1, 1))
        server.records, server.files = defaultdict(list), set()
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        environment = {
            "PYTHONPATH": os.environ["PYTHONPATH"],
            "PLATFORM_HOME": home,
            "PLATFORM_URL": f"http://127.0.0.1:{server.server_port}",
            "PLATFORM_TOKEN": "secret",
            "PLATFORM_FRICTION": "off",
        }
        code = subprocess.call([*program, "sync"], env=environment, cwd=home)
        server.shutdown()
        assert (code, server.files) == (1, {b"a", b"b"}), (program, code, server.files)
        return server.records, {path.relative_to(spool) for path in spool.rglob("*") if path.is_file()}


def main():
    rust, rust_left = sync(sys.argv[1])
    python, python_left = sync(sys.executable, "-m", "engineersofai_platform")
    for run, (_, kinds) in CASES.items():
        for sent in rust[run] + python[run]:
            # Normalize quotes, because Python and Rust quote paths differently in error messages.
            sent["why"] = sent.get("why", "").replace("'", '"')
        assert rust[run] == python[run], (run, rust[run], python[run])
        assert [sent["k"] for sent in rust[run]] == kinds.split(), (run, rust[run])
    assert rust_left == python_left, (rust_left, python_left)


if __name__ == "__main__":
    main()

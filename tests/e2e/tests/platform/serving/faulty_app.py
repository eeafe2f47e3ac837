"""A service that fails on request. It responds with its argument and its run."""

import os
import signal
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

SIGNALS = Path("volumes/signals")


class Handler(BaseHTTPRequestHandler):
    health = 200

    def do_GET(self) -> None:
        self.respond(Handler.health)

    def do_POST(self) -> None:
        if self.path == "/busy":
            Handler.health = 503
            while not (SIGNALS / "finish").exists():
                time.sleep(0.05)
            Handler.health = 200
        self.respond(200)

        if self.path == "/break":
            Handler.health = 500
        elif self.path == "/crash":
            os._exit(1)
        elif self.path == "/hang":
            os.kill(os.getpid(), signal.SIGSTOP)

    def respond(self, status: int) -> None:
        body = f"{sys.argv[1]} {os.environ['PLATFORM_RUN_ID']}".encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


while (SIGNALS / "hold").exists():
    time.sleep(0.05)
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()

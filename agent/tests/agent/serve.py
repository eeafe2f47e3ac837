"""A mock model server on PLATFORM_SERVE_SOCKET, controlled by the file `answer`.

`503` or `200` returns that status, `hang` never responds, and `die` exits with 3. After SIGTERM, it keeps serving
until the file `drained` exists.
"""

import http.server
import os
import signal
import socketserver
import threading
import time


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        with open("answer") as file:
            answer = file.read()
        if answer == "hang":
            threading.Event().wait()
        if answer == "die":
            os._exit(3)
        self.send_response(int(answer))
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *arguments):
        pass


class Server(socketserver.ThreadingMixIn, socketserver.UnixStreamServer):
    daemon_threads = True


# Block SIGTERM before starting threads: a signal delivered to another thread would not wake the main one.
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
server = Server(os.environ["PLATFORM_SERVE_SOCKET"], Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
signal.sigwait({signal.SIGTERM})
while not os.path.exists("drained"):
    time.sleep(0.01)
os._exit(0)

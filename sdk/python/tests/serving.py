"""Helpers that save a model to a folder and serve it in a subprocess."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import shutil
import socket
import subprocess
import sys
import time

import pytest
from conftest import PACKAGE

from engineersofai_platform._models import saving

TIMEOUT_SECONDS = 180


class Server:
    """A model server on a free port, or on the socket given in its arguments or environment."""

    def __init__(self, folder, *arguments, name="churn", version="3", **variables):
        self.path = variables.get("PLATFORM_SERVE_SOCKET")
        if "--socket" in arguments:
            self.path = arguments[arguments.index("--socket") + 1]
        if self.path is None:
            with socket.socket() as free:
                free.bind(("127.0.0.1", 0))
                self.port = free.getsockname()[1]
            arguments += ("--port", str(self.port))
        self.process = subprocess.Popen(
            [sys.executable, "-m", "engineersofai_platform.server", "--model-path", str(folder), *arguments],
            env=dict(os.environ, PYTHONPATH=PACKAGE, MODEL_NAME=name, MODEL_VERSION=version, **variables),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def connect(self):
        """Opens a new connection."""
        if self.path is None:
            return socket.create_connection(("127.0.0.1", self.port), TIMEOUT_SECONDS)
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(TIMEOUT_SECONDS)
        try:
            connection.connect(self.path)
        except OSError:
            connection.close()
            raise
        return connection

    def request(self, path, body=None, headers=None, method=None):
        """Returns the response's status, body (JSON or text) and headers."""
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        connection = http.client.HTTPConnection("localhost")
        connection.sock = self.connect()
        with contextlib.closing(connection):
            method = method or ("GET" if content is None else "POST")
            connection.request(method, path, content, headers or {})
            response = connection.getresponse()
            status, text, response_headers = response.status, response.read().decode(), response.headers
        with contextlib.suppress(ValueError):
            return status, json.loads(text), response_headers
        return status, text, response_headers

    def wait_until(self, status, path="/v2/health/ready"):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline and self.process.poll() is None:
            with contextlib.suppress(OSError):
                if self.request(path)[0] == status:
                    return self
            time.sleep(0.02)
        self.process.kill()
        pytest.fail(f"{path} did not become {status}: {self.process.communicate()[1]}")

    def wait_until_closed(self):
        """Waits until the server stops accepting connections."""
        with contextlib.suppress(OSError):
            while True:
                self.connect().close()

    def end(self):
        """Waits for the server to exit, and returns its exit code and stderr."""
        _, output = self.process.communicate(timeout=TIMEOUT_SECONDS)
        return self.process.returncode, output


def registered(folder, model, **options):
    """Saves a model as `register_model` does, and returns its folder."""
    saved = saving.save(model, "churn", str(folder / "files"), run="run-1", **options)
    return assemble_model_folder(folder, saved.files)


def assemble_model_folder(folder, files):
    """Builds a model folder from content-addressed files."""
    for file in files:
        path = folder / "model" / file["path"]
        path.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(folder / "files" / file["sha256"], path)
    return folder / "model"

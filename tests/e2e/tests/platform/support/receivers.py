"""Receivers of notifications for the tests, on loopback: ``receivers.py http|https|smtp SECRET``.

Each writes its ``port`` and what it has ``received`` to a folder named after its kind. TLS uses ``server.pem`` and
``server.key`` of the current folder.
"""

from __future__ import annotations

import asyncio
import base64
import email
import email.policy
import hmac
import json
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

KIND, SECRET = sys.argv[1:]
FOLDER = Path(KIND)


def record(**fields: object) -> None:
    with (FOLDER / "received").open("a") as file:
        file.write(json.dumps(fields) + "\n")


def announce(port: int) -> None:
    FOLDER.mkdir()
    (FOLDER / "answer").write_text("200")
    (FOLDER / "port.new").write_text(str(port))
    (FOLDER / "port.new").rename(FOLDER / "port")


def tls() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("server.pem", "server.key")
    return context


class Webhook(BaseHTTPRequestHandler):
    """Responds with the status in the file ``answer``, or hangs if it contains ``never``."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        if self.path == "/oauth/token":
            self.issue_token(dict(parse_qsl(body)))
            return
        signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.{body}"
        digest = hmac.digest(base64.b64decode(SECRET.removeprefix("whsec_")), signed.encode(), "sha256")
        is_signed = self.headers["webhook-signature"] == "v1," + base64.b64encode(digest).decode()
        answer = (FOLDER / "answer").read_text()
        record(id=self.headers["webhook-id"], body=body, is_signed=is_signed, answer=answer)
        if answer == "never":
            threading.Event().wait()
        self.send_response_only(int(answer))
        self.end_headers()

    def issue_token(self, form: dict[str, str]) -> None:
        """Derives the access token from the client's credentials, so that the mail server can check them."""
        token = json.dumps({"access_token": "{grant_type}:{client_id}:{client_secret}".format(**form)}).encode()
        self.send_response_only(200)
        self.send_header("content-length", str(len(token)))
        self.end_headers()
        self.wfile.write(token)


class Mailbox:
    async def auth_XOAUTH2(self, _server: object, arguments: list[str]) -> object:
        from aiosmtpd.smtp import AuthResult

        expected = f"user=ml\x01auth=Bearer client_credentials:mailer:{SECRET}\x01\x01"
        return AuthResult(success=base64.b64decode(arguments[1]).decode() == expected, handled=False)

    async def handle_DATA(self, _server: object, _session: object, envelope: Any) -> str:
        if envelope.rcpt_tos == ["gone@example.com"]:
            return "550 no such mailbox"
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        record(to=envelope.rcpt_tos, subject=message["subject"], text=message.get_content())
        return "250 OK"


async def serve_mail() -> None:
    from aiosmtpd.smtp import SMTP, AuthResult

    def authenticate(_server: object, _session: object, _envelope: object, _mechanism: str, login: Any) -> AuthResult:
        return AuthResult(success=(login.login, login.password) == (b"ml", SECRET.encode()), handled=False)

    def session() -> SMTP:
        rules = {"require_starttls": True, "auth_required": True, "authenticator": authenticate}
        return SMTP(Mailbox(), hostname="localhost", tls_context=tls(), **rules)

    server = await asyncio.get_running_loop().create_server(session, "127.0.0.1", 0)
    announce(server.sockets[0].getsockname()[1])
    await server.serve_forever()


def serve_webhook() -> None:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
    if KIND == "https":
        server.socket = tls().wrap_socket(server.socket, server_side=True)
    announce(server.server_port)
    server.serve_forever()


if KIND == "smtp":
    asyncio.run(serve_mail())
else:
    serve_webhook()

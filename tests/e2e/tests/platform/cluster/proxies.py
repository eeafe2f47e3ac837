"""A TLS reverse proxy in front of a coordinator, and a forward proxy that reaches only these two.

Takes the coordinator's port and CA file, and prints the forward proxy's port. Exits when standard input closes.
"""

import asyncio
import base64
import ssl
import subprocess
import sys

COORDINATOR_PORT, CLUSTER_CA = int(sys.argv[1]), sys.argv[2]


def make_certificate(name, options):
    command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}"
    subprocess.run(f"{command} -keyout {name}.key -out {name}.pem {options}".split(), check=True, capture_output=True)


async def copy(reader, writer):
    try:
        while block := await reader.read(65536):
            writer.write(block)
    finally:
        writer.close()


async def relay(reader, writer, port, tls=None):
    upstream_reader, upstream_writer = await asyncio.open_connection("127.0.0.1", port, ssl=tls)
    await asyncio.gather(copy(reader, upstream_writer), copy(upstream_reader, writer), return_exceptions=True)


async def main():
    make_certificate("company", "-addext keyUsage=keyCertSign")
    extensions = "-addext subjectAltName=DNS:ml.invalid -addext basicConstraints=CA:FALSE"
    make_certificate("site", f"-CA company.pem -CAkey company.key {extensions}")
    site = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    site.load_cert_chain("site.pem", "site.key")
    upstream = ssl.create_default_context(cafile=CLUSTER_CA)
    reverse = await asyncio.start_server(
        lambda *ends: relay(*ends, COORDINATOR_PORT, upstream), "127.0.0.1", 0, ssl=site
    )

    async def tunnel(reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        if base64.b64encode(b"ana:p@ss") not in head:
            writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
            writer.close()
            return
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        is_direct = head.startswith(b"CONNECT coordinator.invalid:443 ")
        await relay(reader, writer, COORDINATOR_PORT if is_direct else reverse.sockets[0].getsockname()[1])

    forward = await asyncio.start_server(tunnel, "127.0.0.1", 0)
    print(forward.sockets[0].getsockname()[1], flush=True)
    await asyncio.to_thread(sys.stdin.read)


asyncio.run(main())

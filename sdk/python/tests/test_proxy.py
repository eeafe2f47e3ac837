"""Which hosts bypass the proxy. The end-to-end test `cluster::proxies` uses a running one."""

import ssl

import pytest

from engineersofai_platform._client.proxy import https_connection, is_direct


@pytest.mark.parametrize(
    ("host", "no_proxy", "expected"),
    [
        ("ml.example", "", False),
        ("localhost", "", True),
        ("127.0.0.2", "", True),
        ("::1", "", True),
        ("a.ml.example", "other, ml.example", True),
        ("a.ml.example", "*.ml.example", True),
        ("html.example", "ml.example", False),
        ("192.0.2.7", "other,192.0.2.0/24", True),
        ("192.0.2.7", "2.7", False),
        ("192.0.2.7", "*", True),
    ],
)
def test_loopback_and_no_proxy_are_direct(host, no_proxy, expected):
    assert is_direct(host, no_proxy) == expected


@pytest.mark.parametrize("url", ["socks5://ana:hunter2@127.0.0.1:1", "http://ana:hunter2@127.0.0.1:x"])
def test_invalid_proxy_is_an_error_without_its_password(monkeypatch, url):
    monkeypatch.setenv("https_proxy", url)
    monkeypatch.setenv("no_proxy", "")
    with pytest.raises(OSError, match="HTTPS_PROXY must") as raised:
        https_connection("ml.example", None, 1, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    assert "hunter2" not in str(raised.value)

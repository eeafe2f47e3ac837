"""Where a script finds its secrets, on the platform and without it."""

from __future__ import annotations

READ_SECRETS = """
    import sys
    for name in sys.argv[1:]:
        try:
            print(repr(platform.secret(name)))
        except platform.PlatformError as error:
            print(error)
    """


def test_run_can_read_only_requested_secrets(script, tmp_path):
    folder = tmp_path / "secrets"
    folder.mkdir()
    (folder / "HF_TOKEN").write_bytes(b"hf_1\r\n")
    (tmp_path / "OTHER").write_text("not yours")
    code = READ_SECRETS.replace("sys.argv[1:]", "['HF_TOKEN', 'S3_KEY', '../OTHER']")
    message = script(code, PLATFORM_SECRETS=str(folder), S3_KEY="from outside")[0].splitlines()
    assert message == [
        "'hf_1\\r\\n'",
        "this run did not request the secret 'S3_KEY'; it requested HF_TOKEN: add `--secret S3_KEY`",
        "this run did not request the secret '../OTHER'; it requested HF_TOKEN: add `--secret ../OTHER`",
    ]


def test_secret_falls_back_to_environment_variable_locally(script):
    code = READ_SECRETS.replace("sys.argv[1:]", "['HF_TOKEN', 'S3_KEY']")
    message = script(code, HF_TOKEN="hf_2")[0].splitlines()
    assert message[0] == "'hf_2'"
    assert "platform run --secret S3_KEY" in message[1]

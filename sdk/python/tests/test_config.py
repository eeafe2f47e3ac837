"""Validation of a project's config.yaml."""

import pytest

from engineersofai_platform import PlatformError, config

# These tests need PyYAML, which is installed only for `scripts/test-sdk --system`.
pytestmark = pytest.mark.system
SETTINGS = {"target": config.TEXT, "ignored": config.TEXT_LIST, "rate": config.number(0, 1), "again": config.BOOLEAN}


def read(folder, text):
    (folder / "config.yaml").write_text(text, encoding="utf-8-sig")
    return config.read(folder / "config.yaml", SETTINGS)


def test_config_values_get_their_declared_type(tmp_path):
    values = read(tmp_path, 'target: no\nignored: [010, null]\nrate: 2e-5\nagain: "false"\n')
    assert values == {"target": "no", "ignored": ["010", "null"], "rate": 0.00002, "again": False}


def test_all_mistakes_in_a_config_file_are_reported_in_one_error(tmp_path):
    with pytest.raises(PlatformError) as raised:
        read(tmp_path, "traget: y\nignored: a, b\nrate: 20\nagain: true\nagain: false\n")
    assert str(raised.value).splitlines() == [
        "line 1 of config.yaml: unknown setting traget; did you mean target?",
        "line 2 of config.yaml: ignored is 'a, b'; it must be a list such as [a, b]",
        "line 3 of config.yaml: rate is '20'; it must be a number above 0 and below 1",
        "line 5 of config.yaml: again is set twice; remove one",
        "config.yaml is missing the setting target; set it to a string",
    ]


@pytest.mark.parametrize(("text", "message"), [("", "has no settings"), ("a: [1\nb: 2", "not valid YAML.*line 2")])
def test_unreadable_config_files_are_rejected(tmp_path, text, message):
    with pytest.raises(PlatformError, match=message):
        read(tmp_path, text)

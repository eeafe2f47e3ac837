"""THIRD-PARTY.txt leaves out no crate and no bundled library."""

from __future__ import annotations

from pathlib import Path

import pytest
from third_party import Package, crate, render

LICENCE = "Permission is granted. " * 20


def described(folder: Path, licence: str, files: dict[str, str]) -> Package:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    manifest = {"name": "demo", "version": "1.0.0", "authors": ["Ada"], "license": licence, "license_file": None}
    return crate({**manifest, "manifest_path": str(folder / "Cargo.toml")})


def test_notices_of_bundled_libraries_are_included_and_unused_files_are_not(tmp_path: Path) -> None:
    included = {"LICENSE": LICENCE, "NOTICE.txt": "notice", "lz4/lib/LICENSE": "BSD"}
    unused = {"lz4/programs/COPYING": "GPL", "src/license.rs": "code"}
    assert described(tmp_path, "MIT", {**included, **unused}).texts == included


@pytest.mark.parametrize("files", [{}, {"LICENSE-MIT": "../LICENSE-MIT"}, {"zlib/LICENSE": LICENCE}])
def test_a_crate_without_its_own_licence_gets_authors_and_standard_texts(tmp_path: Path, files: dict[str, str]) -> None:
    output = render([described(tmp_path, "Apache-2.0/MIT", files)])
    for expected in ("demo 1.0.0", "Licence: Apache-2.0/MIT", "Authors: Ada", "Apache License", "MIT License"):
        assert expected in output


@pytest.mark.parametrize("licence", ["Zlib", "MIT AND Zlib", ""])
def test_a_licence_without_any_text_is_an_error(tmp_path: Path, licence: str) -> None:
    with pytest.raises(SystemExit, match="demo 1.0.0 has no licence file"):
        described(tmp_path, licence, {})


def test_licence_text_shared_by_two_packages_is_printed_once() -> None:
    output = render([Package("a", [], {"LICENSE": "same words"}), Package("b", [], {"COPYING": "same\n  words"})])
    assert "LICENSE: text 1" in output and "COPYING: text 1" in output
    assert output.count("same") == 1

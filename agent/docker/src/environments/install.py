"""Installs a run's requirements into a virtual environment, which becomes part of an image.

It runs in the base image, with whatever Python is there: standard library only. The environment sees the packages
of the image, so requirements that they satisfy are not reinstalled. The result is listed in a CycloneDX SBOM.
"""

import email.message
import importlib.metadata
import importlib.util
import json
import os
import pathlib
import re
import shutil
import site
import subprocess
import sys
import tempfile
import urllib.parse
import venv

ENVIRONMENT = pathlib.Path("environment").resolve()
INSTALL = ("install", "--no-input", "--no-cache-dir", "--disable-pip-version-check", "--progress-bar", "off")


def make() -> pathlib.Path:
    """Creates an empty virtual environment and returns its site-packages folder."""
    has_pip = importlib.util.find_spec("pip") is not None
    try:
        venv.create(ENVIRONMENT, system_site_packages=True, symlinks=True, with_pip=not has_pip)
    except subprocess.CalledProcessError:
        sys.exit("the image has no pip, and installing pip with ensurepip failed")
    packages = next(ENVIRONMENT.glob("lib/python*/site-packages"))
    if sys.prefix != sys.base_prefix:
        # Expose the image's packages through a .pth file, because one virtual environment cannot inherit from
        # another.
        (packages / "image.pth").write_text("".join(f"{folder}\n" for folder in site.getsitepackages()))
    # Install the hook that enforces the policy's package index rules, if there are any.
    for file in pathlib.Path().glob("platform_indexes.*"):
        shutil.copy(file, packages)
    return packages


def described(distribution: importlib.metadata.Distribution) -> email.message.Message:
    """Reads a package's metadata, which is empty if a file is missing, as after an interrupted upgrade.

    importlib.metadata reports missing fields and files differently in each Python version.
    """
    files = ("METADATA", "PKG-INFO", "")
    return email.message_from_string(next(filter(None, map(distribution.read_text, files)), ""))


def licence(metadata: email.message.Message) -> list:
    """Returns the package's licence. Few packages declare it as an SPDX expression."""
    if metadata["License-Expression"]:
        return [{"expression": metadata["License-Expression"]}]
    stated = [line.rpartition(" :: ")[2] for line in metadata.get_all("Classifier") or [] if line.startswith("License")]
    text = (metadata["License"] or "").strip()
    if not stated and text and "\n" not in text:
        stated = [text]
    return [{"license": {"name": name}} for name in stated]


def normalised(name: str) -> str:
    """The name as PEP 503 normalises it."""
    return re.sub(r"[-_.]+", "-", name).lower()


def bill_of_materials(folders: list) -> dict:
    """Lists the installed packages. If one is installed twice, the first on the import path counts."""
    found = {}
    for distribution in importlib.metadata.distributions(path=folders):
        metadata = described(distribution)
        name, version = metadata["Name"], metadata["Version"]
        if name and version:
            plain = normalised(name)
            component = {
                "type": "library",
                "name": name,
                "version": version,
                "purl": f"pkg:pypi/{plain}@{urllib.parse.quote(version)}",
                "licenses": licence(metadata),
            }
            found.setdefault(plain, component)
    components = [found[name] for name in sorted(found)]
    return {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "components": components}


def provenance(bill: dict, packages: pathlib.Path) -> dict:
    """All versions, and pins of the packages that came from an index rather than from the image, a URL or a folder."""
    pins = []
    for distribution in importlib.metadata.distributions(path=[str(packages)]):
        metadata = described(distribution)
        name, version = metadata["Name"], metadata["Version"]
        if name and version and name != "pip" and not distribution.read_text("direct_url.json"):
            pins.append(f"{normalised(name)}=={version}")
    return {"packages": {normalised(one["name"]): one["version"] for one in bill["components"]}, "pins": sorted(pins)}


def main(folder: str = ".", *projects: str) -> None:
    """Installs the requirements from this folder, and the run's own projects in editable mode, because
    each run uploads their code. Exits with pip's exit code."""
    packages = make()
    # Use the temporary folder as HOME, because the container's user has no home folder.
    os.environ["HOME"] = tempfile.gettempdir()
    install = [str(ENVIRONMENT / "bin/python"), "-m", "pip", *INSTALL]
    commands = [[*install, "-r", os.path.abspath("requirements.txt")]]
    commands += [[*install, "--no-deps", "--editable", project] for project in projects]
    for command in commands:
        status = subprocess.call(command, cwd=folder)
        if status:
            sys.exit(status)
    bill = bill_of_materials([str(packages), *site.getsitepackages(), *sys.path[1:]])
    (ENVIRONMENT / "bill-of-materials.cdx.json").write_text(json.dumps(bill, indent=1))
    (ENVIRONMENT / "packages.json").write_text(json.dumps(provenance(bill, packages)))


if __name__ == "__main__":
    main(*sys.argv[1:])

"""The project code and the requirements that are bundled with a registered model."""

from __future__ import annotations

import email.message
import json
import os
import subprocess
import sys
import types

import pytest
from conftest import PACKAGE
from serving import assemble_model_folder

from engineersofai_platform._models import bundling
from engineersofai_platform._models import requirements as _requirements

PROJECT = {
    # This module's name collides with the usual name of a served model's folder.
    "model.py": "from nets import Twice\nimport helpers\nclass Net:\n    def __init__(self):\n        self.twice = Twice()\n"
    "    def predict(self, rows):\n        return [helpers.plus(self.twice(row)) for row in rows]\n",
    "helpers.py": "def plus(number):\n    return number + 1\n",
    "nets/__init__.py": "from .layers import Twice\n",
    "nets/layers.py": "from . import sizes\nclass Twice:\n    def __call__(self, number):\n"
    "        return sizes.FACTOR * number\n",
    "nets/sizes.py": "FACTOR = int('2')\n",
    "train.py": """
import json, sys
import wave as of_no_use
try:
    import nothing_of_that_name
except ImportError:
    nothing_of_that_name = None
from model import Net
from engineersofai_platform._models import saving

SCALE = 10 ** int("1")
unrelated = open(sys.argv[1]).read()

class Scaled(Net):
    def predict(self, rows):
        unrelated = 0 if nothing_of_that_name is None else 1
        return [SCALE * row + unrelated for row in super().predict(rows)]

if __name__ == "__main__":
    sys.modules["cloudpickle"] = None
    SCALE = 10
    saved = saving.save(Scaled(), "net", sys.argv[2], run="run-1", framework="pickle")
    print(json.dumps([saved.files, saved.manifest["sources"], saved.manifest["requirements"]]))
""",
}


def ended(folder, *arguments):
    """Runs Python in the folder and returns its stdout."""
    return subprocess.run(
        [sys.executable, *map(str, arguments)],
        cwd=folder,
        env={"PYTHONPATH": PACKAGE, "PATH": "", "PYTHONPYCACHEPREFIX": sys.pycache_prefix or ""},
        stdout=subprocess.PIPE,
        check=True,
        text=True,
        timeout=180,
    ).stdout


def test_multi_file_model_loads_outside_its_project(tmp_path):
    project = tmp_path / "project"
    for name, text in PROJECT.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    files, sources, requirements = json.loads(ended(project, "train.py", "train.py", tmp_path / "files"))
    assert {source["module"]: source.get("names") for source in sources} == {
        "__main__": ["Net", "SCALE", "Scaled", "nothing_of_that_name"],
        "model": None,
        "nets": None,
        "nets.layers": None,
        "nets.sizes": None,
        "helpers": None,
    }
    assert requirements == []
    assemble_model_folder(tmp_path, files)
    load = "from engineersofai_platform.server import loading\nprint(loading.load('model').predict([1, 2]))"
    assert ended(tmp_path, "-c", load) == "[30, 50]\n"


def test_notebook_source_excludes_magics_and_invalid_cells():
    notebook = types.ModuleType("__main__")
    notebook.In = [
        "",
        "%matplotlib inline\nSIZE = 3",
        "!pip install x",
        "what?",
        "class Net:\n    pass",
        "def broken(:",
    ]
    assert bundling._cells(notebook) == "SIZE = 3\nclass Net:\n    pass\n"


class Installed:
    """A fake installed distribution."""

    def __init__(self, version, minors=(), origin=None, installer="pip\n"):
        self.version = version
        self.metadata = email.message.Message()
        for minor in minors:
            self.metadata["Classifier"] = f"Programming Language :: Python :: 3.{minor}"
        self.texts = {"direct_url.json": origin, "INSTALLER": installer}

    def read_text(self, name):
        return self.texts.get(name)


def test_stable_packages_are_pinned_only_on_supported_python_versions():
    here = sys.version_info.minor
    assert _requirements._lines("numpy", Installed("2.1.0", (here, here + 2)), is_stable=True) == [
        f'numpy==2.1.0; python_version >= "3.{here}" and python_version <= "3.{here + 2}"',
        f'numpy; python_version < "3.{here}" or python_version > "3.{here + 2}"',
    ]
    # scikit-learn is always pinned, because another version could misread the model.
    assert _requirements._lines("scikit-learn", Installed("1.5.0", (here,)), is_stable=False) == ["scikit-learn==1.5.0"]
    assert _requirements._lines("torch", Installed("2.1.0+cu121"), is_stable=True) == ["torch==2.1.0"]
    assert _requirements._lines("torch", Installed("1.13.0a0+gitunknown"), is_stable=True) == ["torch"]
    origin = '{"url": "https://git.example/nets", "vcs_info": {"vcs": "git", "commit_id": "abc"}}'
    assert _requirements._lines("nets", Installed("0.1", origin=origin), is_stable=False) == [
        "nets @ git+https://git.example/nets@abc"
    ]


@pytest.mark.parametrize(
    ("origin", "line"),
    [
        (
            {"url": "https://git.example/all", "vcs_info": {"vcs": "git", "commit_id": "abc"}, "subdirectory": "nets"},
            "nets @ git+https://git.example/all@abc#subdirectory=nets",
        ),
        (
            {
                "url": "https://files.example/nets.zip",
                "archive_info": {"hashes": {"sha256": "12"}},
                "subdirectory": "a",
            },
            "nets @ https://files.example/nets.zip#sha256=12&subdirectory=a",
        ),
        (
            {"url": "https://files.example/nets.whl", "archive_info": {"hash": "sha256=12"}},
            "nets @ https://files.example/nets.whl#sha256=12",
        ),
        ({"url": "https://files.example/nets.whl", "archive_info": {}}, "nets @ https://files.example/nets.whl"),
        # A local wheel is omitted, because a package index may have an unrelated package of the same name.
        ({"url": "file:///home/me/nets.whl", "archive_info": {}}, None),
        ({"url": "file:///home/me/nets", "vcs_info": {"vcs": "git", "commit_id": "abc"}}, None),
        ({"url": "file:///home/me/nets", "dir_info": {"editable": True}}, None),
    ],
)
def test_url_installs_keep_their_url_and_local_installs_are_omitted(origin, line):
    found = _requirements._lines("nets", Installed("0.1", origin=json.dumps(origin)), is_stable=False)
    assert found == ([line] if line else [])


def test_conda_build_folder_is_not_treated_as_a_local_install(monkeypatch):
    origin = json.dumps({"url": "file:///home/conda/feedstock_root/numpy/work", "dir_info": {}})
    installed = Installed("2.1.0", origin=origin, installer="conda")
    assert _requirements._lines("numpy", installed, is_stable=False) == ["numpy==2.1.0"]
    monkeypatch.setattr(_requirements.metadata, "distributions", lambda: [installed])
    assert list(_requirements.modules_from_folders()) == []


def test_requirements_omit_modules_that_are_not_installed_except_the_framework():
    versions, lines = _requirements.versions_and_lines(
        {"a_module_of_the_project", "onnxruntime_"}, set(), "onnxruntime_"
    )
    assert (versions, lines) == ({}, ["onnxruntime_"])


def test_server_extra_in_pyproject_lists_the_packages_that_replicas_require():
    with open(os.path.join(os.path.dirname(__file__), "..", "..", "pyproject.toml"), encoding="utf-8") as file:
        assert "server = " + json.dumps(_requirements.SERVING) + "\n" in file.read()


def test_dependencies_of_nested_objects_are_found(tmp_path):
    (tmp_path / "parts.py").write_text("class Part:\n    pass\ndef double(number):\n    return 2 * number\n")
    (tmp_path / "whole.py").write_text(
        "import json, parts\nfrom engineersofai_platform._models import bundling\nclass Whole: pass\n"
        "whole = Whole()\nwhole.parts = {'a': [parts.Part()], 'b': (parts.double, Whole)}\n"
        "code = bundling.code_of(whole, traverse=True)\nprint(sorted(code.files), sorted(code.script_names))\n"
    )
    assert ended(tmp_path, "whole.py") == "['__main__', 'parts'] ['Whole']\n"

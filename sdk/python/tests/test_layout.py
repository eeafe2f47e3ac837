"""Checks the structure of the SDK: folder sizes and import cycles."""

import ast
import graphlib
from collections import Counter
from pathlib import Path

TESTS = Path(__file__).parent
PACKAGE = TESTS.parent / "engineersofai_platform"
MAX_FILES_PER_FOLDER = 20


def imported_files(path):
    """Yields the SDK files that a file imports, including in functions and under `TYPE_CHECKING`."""
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.ImportFrom) and node.level:
            base = path.parents[node.level - 1].joinpath(*(node.module or "").split("."))
            for alias in node.names:
                stems = (base / alias.name, base / alias.name / "__init__", base, base / "__init__")
                yield next(file for stem in stems if (file := stem.with_suffix(".py")).exists())


def test_modules_have_no_import_cycles():
    graph = {path: set(imported_files(path)) for path in PACKAGE.rglob("*.py")}
    assert any(graph.values())
    # Raises CycleError with the files of the cycle.
    graphlib.TopologicalSorter(graph).prepare()


def test_no_folder_has_too_many_files():
    counts = Counter(path.parent for root in (PACKAGE, TESTS) for path in root.rglob("*.py"))
    assert {folder: count for folder, count in counts.items() if count > MAX_FILES_PER_FOLDER} == {}

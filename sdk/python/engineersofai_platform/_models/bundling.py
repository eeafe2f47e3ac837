"""Finds the packages and project files that are needed to load a model.

A pickle names its classes but does not contain them. This module walks the model's objects, and follows the imports of
the project files that define them. From the main script it takes only the definitions that the model uses, because the
script also imports training-only packages.
"""

from __future__ import annotations

import ast
import importlib.util
import os
import pickle
import re
import shutil
import symtable
import sys

from . import requirements

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import ModuleType
    from typing import Any, Optional

# The SDK's package name. It is never bundled, because the server provides it.
SDK_PACKAGE = __name__.partition(".")[0]


class Code:
    """The packages and project files that a model depends on."""

    def __init__(self) -> None:
        # Top-level names of installed packages.
        self.packages: set[str] = set()
        # Modules of the project, `__main__` among them, by name.
        self.files: dict[str, str] = {}
        # The globals of the main script that the model needs.
        self.script_names: set[str] = set()
        self._installed_from_folders: Optional[set[str]] = None

    def add(self, value: object) -> None:
        """Adds the dependencies of a class, function or object."""
        kind = value if hasattr(value, "__qualname__") else type(value)
        name = getattr(kind, "__module__", None) or "builtins"
        if name == "__main__":
            self._add_script_name(str(getattr(kind, "__qualname__", "")).partition(".")[0])
        else:
            self._add_module(name)

    def _add_module(self, name: str) -> None:
        top = name.partition(".")[0]
        if name in self.files or top in self.packages or top == SDK_PACKAGE or top in sys.builtin_module_names:
            return
        module = sys.modules.get(name)
        path = getattr(module, "__file__", None)
        if module is None or path is None or _is_standard(path):
            return
        if not path.endswith(".py") or (_is_installed(path) and top not in self._folders()):
            self.packages.add(top)
            return
        self.files[name] = path
        if "." in name:
            # Add the parent packages too, because importing a module also runs them.
            self._add_module(name.rpartition(".")[0])
        for imported in _imports(_parsed(path), module):
            self._add_module(imported)

    def _folders(self) -> set[str]:
        """Returns the packages installed by `pip install .`.

        They must be bundled: a package index may have an unrelated package of the same name.
        """
        if self._installed_from_folders is None:
            self._installed_from_folders = set(requirements.modules_from_folders())
        return self._installed_from_folders

    def _add_script_name(self, name: str) -> None:
        main = sys.modules.get("__main__")
        if main is None or name in self.script_names:
            return
        path = getattr(main, "__file__", None)
        if path is not None and os.path.isfile(path):
            self.files["__main__"] = path
            tree = _parsed(path)
        else:
            tree = ast.parse(_cells(main))
        for statement in needed(tree, name, self.script_names):
            for imported in _imports(statement, main):
                self._add_module(imported)

    def copy_to(self, folder: str) -> list[dict[str, Any]]:
        """Copies the project files into the model's folder, and returns the manifest's `sources`."""
        sources: list[dict[str, Any]] = []
        for name, path in self.files.items():
            is_package = os.path.basename(path) == "__init__.py"
            location = name.replace(".", "/") + ("/__init__.py" if is_package else ".py")
            location = "source/" + (os.path.basename(path) if name == "__main__" else location)
            os.makedirs(os.path.dirname(os.path.join(folder, location)), exist_ok=True)
            shutil.copy(path, os.path.join(folder, location))
            sources.append({"module": name, "path": location})
        if self.script_names and "__main__" not in self.files:
            os.makedirs(os.path.join(folder, "source"), exist_ok=True)
            with open(os.path.join(folder, "source", "notebook.py"), "w", encoding="utf-8") as file:
                file.write(_cells(sys.modules["__main__"]))
            sources.append({"module": "__main__", "path": "source/notebook.py"})
        for source in sources:
            if source["module"] == "__main__":
                source["names"] = sorted(self.script_names)
        return sources


def code_of(model: Any, traverse: bool) -> Code:
    """Collects the dependencies of the model's class and, with `traverse`, of every object inside it."""
    code = Code()
    for kind in type(model).__mro__:
        code.add(kind)
    if hasattr(model, "_flatten_layers"):
        # Bundle the source of each layer's class, because Keras saves only the class names.
        for layer in model._flatten_layers():
            code.add(type(layer))
            for value in list(vars(layer).values()):
                if hasattr(value, "__code__") and value.__name__ != "<lambda>":
                    # Also bundle code that a layer refers to, such as a custom activation function.
                    code.add(value)
    if traverse:
        try:
            _ObjectWalker(code).dump(model)
        except Exception:
            # Ignore a model that cannot be pickled: the error is reported when the model is saved.
            pass
    return code


class _NullWriter:
    def write(self, content: Any) -> int:
        return len(content)


class _ObjectWalker(pickle.Pickler):
    """Visits every object that pickling would, and discards the output."""

    def __init__(self, code: Code) -> None:
        # Pass `buffer_callback`, so that pickle does not copy large arrays.
        super().__init__(_NullWriter(), protocol=5, buffer_callback=lambda buffer: None)
        self._code = code

    def reducer_override(self, value: Any) -> Any:
        """Records the object's class. Pickle calls this for everything except basic built-in types."""
        if value is int:
            return NotImplemented
        self._code.add(value)
        embedded = value._embedded_requirements() if hasattr(type(value), "_embedded_requirements") else None
        if embedded is not None:
            # A loaded model is pickled as files, which bring their own code but name no packages.
            self._code.packages.update(name for line in embedded for name in re.findall(r"^\w[\w.-]*", line))
            return int, ()
        is_tensor = hasattr(value, "detach") and hasattr(value, "storage")
        if isinstance(value, type) or hasattr(value, "__code__") or is_tensor:
            # Return a placeholder to stop the traversal. The output is never read.
            return int, ()
        return NotImplemented


def _is_standard(path: str) -> bool:
    return not _is_installed(path) and path.startswith(
        (os.path.join(sys.base_prefix, "lib", ""), os.path.join(os.path.dirname(os.__file__), ""))
    )


def _is_installed(path: str) -> bool:
    return any(part in ("site-packages", "dist-packages") for part in path.split(os.sep))


def _parsed(path: str) -> ast.Module:
    try:
        with open(path, encoding="utf-8") as file:
            return ast.parse(file.read())
    except (OSError, ValueError, SyntaxError):
        return ast.Module([], [])


def _cells(main: ModuleType) -> str:
    """Returns the source of a notebook's executed cells, without magics and invalid Python."""
    retained = []
    for cell in getattr(main, "In", None) or []:
        lines = [line for line in str(cell).splitlines() if not line.lstrip().startswith(("%", "!", "?"))]
        try:
            ast.parse("\n".join(lines))
        except (ValueError, SyntaxError):
            continue
        retained += lines
    return "\n".join(retained) + "\n"


def _imports(tree: ast.AST, module: ModuleType) -> Iterator[str]:
    """Yields the modules imported anywhere in `tree`."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            try:
                base = importlib.util.resolve_name("." * node.level + (node.module or ""), module.__package__)
            except ImportError:
                continue
            yield base
            yield from (f"{base}.{alias.name}" for alias in node.names)


def needed(tree: ast.Module, name: str, names: set[str]) -> Iterator[ast.stmt]:
    """Yields the statements that define `name` and its transitive dependencies. Adds their names to `names`."""
    statements: dict[str, list[ast.stmt]] = {}
    for statement in tree.body:
        for item in bound(statement):
            statements.setdefault(item, []).append(statement)
    waiting = [name]
    for item in waiting:
        if item in statements and item not in names:
            names.add(item)
            for statement in statements[item]:
                yield statement
                waiting += used(statement)


def bound(statement: ast.stmt) -> Iterator[str]:
    """Names that a statement of a script defines, when the script is imported rather than run."""
    if isinstance(statement, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)):
        yield statement.name
    elif isinstance(statement, (ast.Import, ast.ImportFrom)):
        yield from (alias.asname or alias.name.partition(".")[0] for alias in statement.names)
    elif isinstance(statement, (ast.Assign, ast.AnnAssign, ast.AugAssign)):
        for node in ast.walk(statement):
            if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                yield node.id
    elif isinstance(statement, (ast.If, ast.Try)) and "__name__" not in used(statement):
        parts = [statement.body, statement.orelse]
        if isinstance(statement, ast.Try):
            parts += [handler.body for handler in statement.handlers]
        yield from (item for part in parts for inner in part for item in bound(inner))


def used(statement: ast.stmt) -> list[str]:
    """Returns the globals that a statement uses, including in nested functions."""
    tables = [symtable.symtable(ast.unparse(statement), "script", "exec")]
    names = []
    for table in tables:
        tables += table.get_children()
        for symbol in table.get_symbols():
            if symbol.is_referenced() and (symbol.is_global() or table is tables[0]):
                names.append(symbol.get_name())
    return names

"""Makes pip fetch certain packages only from the index that the policy assigns to them.

pip takes the newest version that any index has and can bind no name to one of them. So a public package with a company's
internal name is installed in its place, also where another package requires it. An environment's Python reads this module
at each start, by a .pth file. It does nothing until pip is loaded.
"""

import sys

FINDER = "pip._internal.index.package_finder"
COMMANDS = "pip._internal.commands"


class Hook:
    """An import hook that patches pip's package finder when it is loaded."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> object:
        """Intercepts only the finder's module. Fails if pip lacks it, since pip would then search every index."""
        if name not in (FINDER, COMMANDS):
            return None
        import importlib.util

        sys.meta_path.remove(self)
        try:
            spec = importlib.util.find_spec(FINDER)
        except ModuleNotFoundError:
            spec = None
        if spec is None:
            sys.exit("this pip version cannot enforce the policy's package indexes: install pip 20 or later")
        if name == COMMANDS:
            sys.meta_path.insert(0, self)
            return None
        load = spec.loader.exec_module

        def load_and_bind(module: object) -> None:
            load(module)
            bind(module.PackageFinder)

        spec.loader.exec_module = load_and_bind
        return spec


def bind(finder: type) -> None:
    """Changes the one method by which pip learns which versions of a package there are."""
    import json
    import pathlib
    import re

    indexes = json.loads(pathlib.Path(__file__).with_suffix(".json").read_text())
    search = finder.find_all_candidates

    def index_of(name: str) -> "str | None":
        name = re.sub(r"[-_.]+", "-", name).lower()
        if name in indexes:
            return indexes[name]
        prefixes = [one for one in indexes if one.endswith("*") and name.startswith(one[:-1])]
        return indexes[max(prefixes, key=len)] if prefixes else None

    def find_all_candidates(self: object, project_name: str) -> list:
        index = index_of(project_name)
        if index is None:
            return search(self, project_name)
        urls, links = self.search_scope.index_urls, self.search_scope.find_links
        kept = list(urls), list(links)
        # Search only this package's index (none with --no-index) and local files, which are trusted.
        urls[:] = [index] if urls else []
        links[:] = [link for link in links if "://" not in link or link.startswith("file:")]
        try:
            found = search(self, project_name)
        finally:
            urls[:], links[:] = kept
        if not found:
            print(f"the platform's policy allows {project_name} only from {index}", file=sys.stderr, flush=True)
        return found

    finder.find_all_candidates = find_all_candidates


sys.meta_path.insert(0, Hook())

"""`load_model` verifies and caches downloads, and runs other users' code only if it is trusted."""

from __future__ import annotations

import pytest

# The model uses two classes: one from the script, and one from a module that has a namesake in another project.
TRAIN = """
    import shapes

    BASE = 10

    @platform.model
    class Adds:
        def __init__(self, number):
            self.number = shapes.Number(number)

        def predict(self, rows):
            return [row + self.number.value + BASE for row in rows]

    with platform.training_run() as run:
        for number in (1, 2):
            run.register_model(Adds(number), "adds", example=[1])
    """
SHAPES = "class Number:\n    def __init__(self, value):\n        self.value = value\n"


@pytest.fixture
def adds(script, online):
    (script.folder / "shapes.py").write_text(SHAPES)
    script(TRAIN, **online)


def test_model_code_is_isolated_from_modules_of_the_same_name(script, store, online, adds):
    (script.folder / "shapes.py").write_text("Number = 'of another project'\n")
    load = """
        import pickle
        import shapes

        class Adds:
            pass

        BASE = "mine"
        own = Adds
        newest, first = platform.load_model("adds"), platform.load_model("adds", 1)
        print(newest, newest.predict([1, 2]), first.predict([1, 2]), newest.model.number.value)
        print(Adds is own, BASE, shapes.Number)
        print(platform.load_model(platform.runs()[0].models[0]).version)
        """
    message = [
        "LoadedModel('adds', version=2, framework='pickle') [13, 14] [12, 13] 2",
        "True mine of another project",
        "1",
    ]
    assert script(load, **online)[0].splitlines() == message
    # The second load must use the cache.
    store.blobs.clear()
    assert script(load, **online)[0].splitlines() == message


def test_pickle_from_another_user_loads_only_if_marked_trusted(script, store, online, adds):
    store.user = "bob"
    store.users = dict.fromkeys(store.runs(), "ada")
    out, _ = script(
        """
        try:
            platform.load_model("adds")
        except platform.PlatformError as error:
            print(error)
        print(platform.load_model("adds", trusted=True).predict([1]))
        """,
        **online,
    )
    assert out.splitlines() == [
        "adds v2 by ada can run code when it is loaded; if you trust that user, call "
        "platform.load_model(..., trusted=True)",
        "[13]",
    ]


def test_missing_packages_models_and_versions_are_reported(script, store, online, adds):
    (newest,) = (item for item in store.models["adds"] if item["version"] == 2)
    newest["files"] = [item for item in newest["files"] if item["path"] != "shapes.py"]
    out, _ = script(
        """
        import sys
        from engineersofai_platform import _loading
        wanted = ["nowhere==1.0; python_version >= \\"3.0\\" and python_version <= \\"3.99\\"", "pytest", "never>=2"]
        print(_loading._missing([*wanted, "nowhere; python_version < \\"3.0\\" or python_version > \\"3.99\\""]))
        for asked in (("gone",), ("adds", 7)):
            try:
                platform.load_model(*asked)
            except platform.PlatformError as error:
                print(error)
        """,
        **online,
    )
    assert out.splitlines() == [
        "['nowhere==1.0', '\"never>=2\"']",
        "/v1/models/gone does not exist",
        "model 'adds' has no version 7; available: 1, 2",
    ]


def test_missing_package_error_includes_the_pip_command(script, store, online):
    script(
        """
        from sklearn.tree import DecisionTreeClassifier
        with platform.training_run() as run:
            run.register_model(DecisionTreeClassifier().fit([[0.0], [1.0]], ["no", "yes"]), "tree")
        """,
        **online,
    )
    out, _ = script(
        """
        loaded = platform.load_model("tree")
        print(loaded.predict([[1.0]]).tolist(), loaded.predict_proba([[1.0]]).tolist(), type(loaded.model).__name__)
        """,
        **online,
    )
    assert out.splitlines() == ["['yes'] [[0.0, 1.0]] DecisionTreeClassifier"]
    _, err = script(
        "import sys\nfor name in ('joblib', 'skops', 'sklearn'):\n    sys.modules[name] = None\nplatform.load_model('tree')",
        fails=True,
        **online,
    )
    assert "tree v1 needs " in err and "which is not installed here: pip install " in err


def test_loaded_model_can_be_pickled_and_pickles_from_earlier_releases_still_predict(script, online):
    code = """
        import pickle
        import pandas
        from sklearn.tree import DecisionTreeClassifier
        from engineersofai_platform.server.answering import Answering

        rows = pandas.DataFrame({"age": [20, 70]})
        with platform.training_run() as run:
            run.register_model(DecisionTreeClassifier().fit(rows, ["no", "yes"]), "tree", example=rows)
        current = platform.load_model("tree")
        released = object.__new__(platform.LoadedModel)
        vars(released).update(name="tree", framework="sklearn", _answering=Answering(current.model.predict))
        for model in (current, released):
            print(*pickle.loads(pickle.dumps(model)).predict(rows))
        """
    assert script(code, **online)[0] == "no yes\n" * 2

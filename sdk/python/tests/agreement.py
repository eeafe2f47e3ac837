"""Compares the predictions of a model's URL with those of `load_model`."""

import numpy
import pandas
import pytest

from engineersofai_platform import PlatformError
from engineersofai_platform._models import signatures


def approx_equal(given, wanted):
    """Compares nested values, with a tolerance for floats."""
    if isinstance(wanted, list):
        return isinstance(given, list) and len(given) == len(wanted) and all(map(approx_equal, given, wanted))
    if isinstance(wanted, dict):
        return (
            isinstance(given, dict)
            and set(given) == set(wanted)
            and all(approx_equal(given[k], wanted[k]) for k in wanted)
        )
    if isinstance(wanted, float) and not isinstance(given, (str, bool)) and given is not None:
        return given == pytest.approx(wanted, rel=1e-4, abs=1e-6)
    return type(given) is type(wanted) and given == wanted


def assert_load_model_agrees(url, rows, rng):
    """Sends random rows with shuffled columns in each request form, and passes them to `load_model` in each type."""
    loaded = url.loaded()
    rows = rng.choices(rows, k=4)
    bodies, objects = [], []
    if isinstance(rows[0], dict):
        names = rng.sample(list(rows[0]), len(rows[0]))
        names = names[::-1] if names == list(rows[0]) else names
        by_column = {name: [rng.choice(rows)[name] for _ in rows] for name in names}
        data = [list(row) for row in zip(*by_column.values())]
        rows = [dict(zip(names, row)) for row in data]
        bodies = [{"dataframe_records": rows}, {"dataframe_split": {"columns": names, "data": data}}]
        objects = [pandas.DataFrame(rows, index=[9, 3, 3, 0])]
        if not url.service.model.input_schema.is_single:
            bodies.append({"inputs": by_column})
            objects.append(by_column)
        if url.service.model.input_schema.kind == "table":
            misnamed = pandas.DataFrame(rows).rename(columns={names[0]: "other"})
            assert url.request(misnamed.to_dict("records"))[0] == 400
            with pytest.raises(PlatformError, match="lacks"):
                loaded.predict(misnamed)
    elif isinstance(rows[0], str):
        bodies, objects = [{"dataframe_records": [{"text": row} for row in rows]}], [pandas.Series(rows)]
    else:
        bodies, objects = [{"dataframe_split": {"data": rows}}], [numpy.array(rows)]
    has_probabilities = url.service.model.predictor.probabilities is not None
    path = f"/invocations?probabilities={int(has_probabilities)}"
    status, wanted = url.request(rows, path)
    assert status == 200, wanted
    for body in [{"inputs": rows, "params": {}}, *bodies]:
        assert approx_equal(url.request(body, path)[1], wanted), body
    for given in [rows, *objects]:
        assert approx_equal(signatures.to_jsonable(loaded.predict(given)), wanted["predictions"]), given
        if has_probabilities:
            assert approx_equal(signatures.to_jsonable(loaded.predict_proba(given)), wanted["probabilities"]), given

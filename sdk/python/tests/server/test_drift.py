"""Drift monitoring: reference distributions, statistics and reporting."""

from __future__ import annotations

import json
import random
import time

import numpy
import pandas
import pytest
from scipy import sparse, stats
from scipy.spatial import distance
from serving import Server, registered
from sklearn.linear_model import LogisticRegression

from engineersofai_platform import PlatformError
from engineersofai_platform._models import drift_reference
from engineersofai_platform.server.monitoring import drift, drift_monitor

RNG = random.Random(5)
NUMBERS = [RNG.gauss(50, 10) for _ in range(20_000)]


def column(values):
    return drift_reference.column("x", values)


def test_numeric_column_is_binned_by_deciles():
    described = column([float(number) for number in range(1, 101)])
    assert described["edges"] == [10.0, 20.0, 30.0, 40.0, 50.0, 60.0, 70.0, 80.0, 90.0]
    assert described["shares"] == [0.1] * 10 + [0.0]


def test_frequent_value_gets_its_own_bin():
    described = column([0.0] * 60 + [None] * 10 + [float(number) for number in range(1, 31)])
    description = dict(zip(drift_reference.bins(described), described["shares"]))
    assert (description["values below 0"], description["0"], description["missing values"]) == (0.0, 0.6, 0.1)
    # Drift is detected in a column that was constant in training.
    assert drift.compare(column([7] * 1000), [6] * 500).index > 5


def test_only_frequent_categories_are_stored():
    described = column(["red"] * 600 + ["blue"] * 300 + [f"person {number}" for number in range(100)])
    assert (described["values"], described["shares"]) == (["red", "blue"], [0.6, 0.3, 0.1, 0.0])
    assert not drift_reference.is_monitored(column([f"person {number}" for number in range(200)]))


def test_summary_of_large_training_data_has_a_bounded_size():
    profile = drift_reference.profile(numpy.random.default_rng(1).random((300_000, 20)))
    assert profile["rows"] == 300_000 and profile["inputs"][3]["count"] == 10_000
    assert len(json.dumps(profile)) < 600_000
    wide = drift_reference.profile(numpy.zeros((100, 5000)))
    assert len(wide["inputs"]) == drift_reference.MAX_COLUMNS


def test_tables_arrays_and_lists_give_the_same_summary_of_training_data():
    rows = [[number / 7, number % 3] for number in range(200)]
    table = pandas.DataFrame(rows, columns=["a", "b"])
    table["learned"] = "yes"
    by_name = drift_reference.profile(table, example=table[["b", "a"]][:3])["inputs"]
    assert [item["name"] for item in by_name] == ["b", "a"], "in the order of the example, without what is learned"
    listed = [
        drift_reference.profile(given)["inputs"] for given in (rows, numpy.array(rows), [tuple(row) for row in rows])
    ]
    assert [item["shares"] for item in listed[0]] == [by_name[1]["shares"], by_name[0]["shares"]]
    assert [item["shares"] for item in listed[0]] == [item["shares"] for item in listed[1]]
    assert listed[0] == listed[2]
    assert drift_reference.profile(sparse.csr_matrix(numpy.array(rows)))["inputs"] == listed[1]


def test_invalid_drift_reference_is_rejected():
    table = pandas.DataFrame({"a": range(200)})
    for given, example, description in [
        (7, None, "reference is int; expected a DataFrame"),
        ({"a": [1]}, None, "reference is dict; expected"),
        ([[1.0]] * 99, None, "reference has 99 rows; expected"),
        (numpy.zeros((200, 28, 28)), None, r"an array of shape \[200, 28, 28\]"),
        (
            table,
            pandas.DataFrame({"b": [1]}),
            "reference= is missing b; expected a table with the columns of the example: b",
        ),
        (numpy.zeros((200, 3)), [[1.0, 2.0]], "has 3 values, but the example has 2"),
        (pandas.concat([table, table], axis=1), None, "several columns named 'a'"),
    ]:
        with pytest.raises(PlatformError, match=description):
            drift_reference.profile(given, example=example)


def test_population_stability_index_matches_a_known_value():
    # (0.3 - 0.5) ln(0.3 / 0.5) + (0.7 - 0.5) ln(0.7 / 0.5)
    assert drift.population_stability_index([50, 50], [30, 70]) == pytest.approx(0.169460, abs=1e-6)
    assert drift.population_stability_index([50, 50, 0], [5, 5, 0]) == 0.0
    assert drift.population_stability_index([100, 0], [50, 50]) > drift.PSI_DRIFT


def test_statistics_match_scipy():
    for size, shift in [(200, 0.0), (700, 1.0), (1000, 3.0)]:
        first, second = sorted(NUMBERS[:900]), sorted(value + shift for value in NUMBERS[900 : 900 + size])
        expected = stats.ks_2samp(first, second)
        found, p_value = drift.kolmogorov_smirnov(first, second)
        assert found == pytest.approx(expected.statistic) and p_value == pytest.approx(expected.pvalue, abs=0.01)
        deviation = stats.tstd(first) * (899 / 900) ** 0.5
        assert drift.wasserstein(first, second) * deviation == pytest.approx(stats.wasserstein_distance(first, second))
    for first, second in [([10, 20, 30], [12, 18, 30]), ([5, 5], [50, 1]), ([9, 1, 4, 4, 1], [2, 2, 2, 9, 9])]:
        expected = stats.chi2_contingency([first, second], correction=False)
        assert drift.chi_squared(first, second) == pytest.approx((expected.statistic, expected.pvalue))
        assert drift.jensen_shannon(first, second) == pytest.approx(distance.jensenshannon(first, second, base=2))


def test_drift_statistic_is_chosen_by_sample_size_and_drift_is_described():
    numbers, colours = column(NUMBERS), column(["red"] * 700 + ["blue"] * 300)
    few, many = drift.compare(numbers, NUMBERS[:500]), drift.compare(numbers, [value + 20 for value in NUMBERS[:1500]])
    assert (few.test, many.test) == ("kolmogorov_smirnov", "wasserstein")
    assert few.index < drift.PSI_WARNING and few.score > 0.01
    assert many.index > drift.PSI_DRIFT and many.score == pytest.approx(2.0, abs=0.1)
    few, many = drift.compare(colours, ["red", "blue"] * 250), drift.compare(colours, ["blue"] * 1500)
    assert (few.test, many.test) == ("chi_squared", "jensen_shannon")
    assert many.description == "100 % are 'blue', compared with 30 % in training"


def test_sampling_noise_is_not_reported_as_drift():
    described = column(NUMBERS)
    indices = [drift.compare(described, RNG.sample(NUMBERS, 200)).index for _ in range(200)]
    assert max(indices) < drift.PSI_DRIFT


def test_early_and_late_requests_are_equally_likely_to_be_sampled():
    halves = [0, 0]
    for seed in range(40):
        sample = drift_monitor.Reservoir([], capacity=100, seed=seed)
        for first in range(0, 5000, 50):
            sample.add(list(range(first, first + 50)), [0] * 50)
        retained = sample.take(1)
        assert len(retained) == 100 and sample.take(1) == []
        for row, _ in retained:
            halves[row >= 2500] += 1
    # Allow four standard deviations, which are 32 each for the count in one half of 4,000 sampled rows.
    assert abs(halves[0] - 2000) < 130


def test_large_values_in_sampled_requests_are_truncated():
    sample = drift_monitor.Reservoir(["a"])
    long = "x" * 10_000
    sample.add([{"a": long, "b": long}, [long] * 1000, [[long]], 10**4000], [long, None, {"a": long}, {"b": long}])
    assert len(json.dumps(sample.take(1))) < 30_000


@pytest.fixture
def incomes(tmp_path):
    people = pandas.DataFrame({"age": NUMBERS[:1000], "income": NUMBERS[1000:2000]})
    model = LogisticRegression().fit(people, [income > 50 for income in people["income"]])
    return registered(tmp_path, model, example=people[:3], reference=people)


def test_drift_is_reported_in_run_metrics_in_prometheus_and_in_the_log(incomes, tmp_path):
    spool = tmp_path / "spool"
    server = Server(
        incomes,
        "--drift-seconds",
        "0.2",
        PLATFORM_RUN_ID="run-7",
        PLATFORM_SENDER="agent",
        PLATFORM_SPOOL=str(spool),
    ).wait_until(200)
    for _ in range(300):
        server.request("/example", method="POST")
    rows = [{"age": age, "income": income + 30} for age, income in zip(NUMBERS[2000:2400], NUMBERS[3000:3400])]
    assert server.request("/predict", rows)[0] == 200
    deadline = time.monotonic() + 60
    while 'drift_psi{column="answer"}' not in server.request("/metrics")[1]:
        assert time.monotonic() < deadline
    gauges = dict(line.rsplit(" ", 1) for line in server.request("/metrics")[1].splitlines() if "drift_psi{" in line)
    by_column = {key.split('"')[1]: float(value) for key, value in gauges.items()}
    assert by_column["age"] < drift.PSI_WARNING < drift.PSI_DRIFT < by_column["income"]
    assert by_column["answer"] > drift.PSI_DRIFT, "and so has what it answers"
    server.process.terminate()
    _, output = server.end()
    assert output.count("column income has drifted: ") == 1 and "column age" not in output
    records = [json.loads(line) for path in spool.rglob("*.ndjson") for line in path.read_text().splitlines()]
    points = {
        record["keys"][point[0]]: point[3]
        for record in records
        if record["k"] == "points"
        for point in record["points"]
    }
    assert points["drift/moved"] == 2 and points["drift/psi/income"] == pytest.approx(by_column["income"])
    assert points["drift/kolmogorov_smirnov/income"] < 0.001 < points["drift/kolmogorov_smirnov/age"]


def test_shutdown_finishes_the_drift_check_in_progress(incomes, script):
    """Abandoning the drift check at shutdown would lose the metrics of the last minute."""
    script(
        f"""
        import json, os, threading
        from prometheus_client import CollectorRegistry
        from engineersofai_platform.server.monitoring import drift, drift_monitor
        from engineersofai_platform.server.schema import inputs

        looks, closes, compare = threading.Event(), threading.Event(), drift.compare

        def compare_once_it_closes(reference, values):
            looks.set()
            closes.wait()
            return compare(reference, values)

        class Closing(drift_monitor.DriftMonitor):
            def close(self):
                closes.set()
                super().close()

        drift.compare = compare_once_it_closes
        reference = json.load(open({str(incomes / "reference.json")!r}))
        recording = drift_monitor.ReplicaMetrics()
        watched = Closing(reference, inputs.Inputs(None), 0.01, CollectorRegistry(), recording)
        watched.observe([[50.0, 50.0]] * 300, [True] * 300)
        looks.wait()
        watched.close()
        recording.close()
        os._exit(0)
        """,
        PLATFORM_RUN_ID="run-7",
        PLATFORM_SENDER="agent",
        PLATFORM_SPOOL=script.spool,
    )
    assert any("drift/moved" in path.read_text() for path in script.spool.rglob("*.ndjson"))


def test_reference_is_optional_unless_reference_answers_are_given(tmp_path):
    manifest = json.loads((registered(tmp_path, 1, framework="pickle") / "manifest.json").read_text())
    assert "reference" not in manifest
    with pytest.raises(PlatformError, match="pass them as reference="):
        registered(tmp_path, 1, framework="pickle", reference_answers=[1])

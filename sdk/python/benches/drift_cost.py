"""Measures the CPU time that drift sampling adds to a request.

`value` is the mean for one row of ten columns while every row is sampled, which is the worst case. `percent` relates it
to a scikit-learn prediction without HTTP, and `batch_percent` does so for batches of 1,000 rows. CPU time depends less
on machine load than wall time does.
"""

from __future__ import annotations

import json
import random
import time

import pandas
from sklearn.linear_model import LogisticRegression

from engineersofai_platform._models import signatures
from engineersofai_platform.server.monitoring.drift_monitor import Reservoir
from engineersofai_platform.server.schema import inputs

NAMES = [f"column {number}" for number in range(10)]


def table(rows: int) -> list[dict[str, float]]:
    return [{name: random.random() for name in NAMES} for _ in range(rows)]


def main() -> None:
    training = pandas.DataFrame(table(500))
    model, described = LogisticRegression().fit(training, [0, 1] * 250), signatures.describe(training)

    def cost(rows: int, requests: int) -> tuple[float, float]:
        """Returns the overhead per request, in microseconds and in percent."""
        body, sample = json.dumps(table(rows)), Reservoir(NAMES)
        answering = watching = 0.0
        for _ in range(requests):
            start = time.thread_time()
            given = inputs.rows_of(json.loads(body))
            answers = signatures.to_jsonable(model.predict(inputs.arrange(given, described)))
            json.dumps({"predictions": answers})
            answered = time.thread_time()
            sample.add(given, answers)
            watching += time.thread_time() - answered
            answering += answered - start
        return watching / requests * 1e6, watching / answering * 100

    added, percent = cost(1, 500)
    figure = {
        "bench": "drift_cost",
        "value": round(added, 2),
        "unit": "us/request",
        "percent": round(percent, 2),
        "batch_percent": round(cost(1000, 30)[1], 2),
    }
    print(json.dumps(figure))


if __name__ == "__main__":
    main()

"""What watching for drift adds to a request, beside what the server does for it anyway.

`value` is the mean for one row of ten columns while every row is kept, the worst case, and `percent` its
part of a request to a scikit-learn model without its HTTP. `batch_percent` is the same for rows sent by
the thousand. All of it is processor time, which a busy machine changes less.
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
        """Microseconds that the watch adds to a request, and percent."""
        body, sample = json.dumps(table(rows)), Reservoir(NAMES)
        answering = watching = 0.0
        for _ in range(requests):
            start = time.thread_time()
            given = inputs.rows_of(json.loads(body))
            answers = signatures.plain(model.predict(inputs.arrange(given, described)))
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

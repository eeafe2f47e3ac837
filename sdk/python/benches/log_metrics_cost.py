"""Measures the cost of one `log_metrics` call while the flusher thread runs.

`value` is the time per call in an otherwise empty loop. That is the worst case, because the flusher constantly competes
for the GIL. `total_cpu` is the CPU time per call, including the flusher's encoding and writing. `beside_json` is
`value` divided by the time of `json.dumps` for the same metrics, which hardly depends on the machine.
"""

from __future__ import annotations

import json
import os
import tempfile
import time

CALLS = 200_000
ROUNDS = 5


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        os.environ["PLATFORM_SPOOL"] = folder
        # As under an agent: write the journal, but do not upload it.
        os.environ["PLATFORM_SENDER"] = "agent"
        os.environ["PLATFORM_SYSTEM_METRICS"] = "off"
        import engineersofai_platform as platform

        run = platform.training_run("bench")
        loop = range(CALLS)
        wall, processor, ratios = [], [], []
        for _ in range(ROUNDS):
            cpu, start = time.process_time(), time.perf_counter()
            for _ in loop:
                run.log_metrics({"loss": 0.123456789})
            wall.append((time.perf_counter() - start) / CALLS * 1e6)
            run._recorder.drain()
            processor.append((time.process_time() - cpu) / CALLS * 1e6)
            start = time.perf_counter()
            for _ in loop:
                json.dumps({"loss": 0.123456789})
            ratios.append(wall[-1] / ((time.perf_counter() - start) / CALLS * 1e6))
        run.close()
    wall.sort()
    processor.sort()
    ratios.sort()
    figure = {
        "bench": "log_metrics_cost",
        "value": round(wall[ROUNDS // 2], 3),
        "unit": "us/call",
        "aim": 2.0,
        "total_cpu": round(processor[ROUNDS // 2], 3),
        "beside_json": round(ratios[ROUNDS // 2], 3),
    }
    print(json.dumps(figure))


if __name__ == "__main__":
    main()

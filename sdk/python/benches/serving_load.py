"""Measures the throughput of a served model for single-row requests, by number of clients.

    python benches/serving_load.py [--clients 1,16,64] [--seconds 5]

The model is a random forest of 100 trees, which is asked for one row at a time. Prints one JSON line for each
number of clients. Every answer is compared with that of the model in Python. Needs Linux, scikit-learn and the
packages of platform-server.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import multiprocessing
import os
import pathlib
import sys
import tempfile
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

HERE = pathlib.Path(__file__).parent
sys.path[:0] = [str(HERE.parent), str(HERE.parent / "tests")]


def request(port: int, clients: int, rows: list[Any], answers: list[Any], seconds: float, results: Any) -> None:
    """Sends requests on several connections in a closed loop until the time is up."""
    connections = [http.client.HTTPConnection("127.0.0.1", port) for _ in range(clients)]
    sent, latencies, wrong, rejected, index = {}, [], 0, 0, 0
    ends = time.perf_counter() + seconds
    for connection in connections:
        sent[connection] = None
    while time.perf_counter() < ends:
        for connection in connections:
            index = (index + 1) % len(rows)
            connection.request("POST", "/predict", json.dumps([rows[index]]))
            sent[connection] = index, time.perf_counter()
        for connection in connections:
            requested, started = sent[connection]
            response = connection.getresponse()
            content = json.loads(response.read())
            latencies.append(time.perf_counter() - started)
            rejected += response.status != 200
            wrong += response.status == 200 and content["predictions"] != [answers[requested]]
    results.put((latencies, wrong, rejected))


def main() -> None:
    from serving import Server, registered
    from sklearn.datasets import load_digits
    from sklearn.ensemble import RandomForestClassifier

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", default="1,16,64")
    parser.add_argument("--seconds", type=float, default=5.0)
    args = parser.parse_args()
    rows, labels = load_digits(return_X_y=True)
    model = RandomForestClassifier(n_estimators=100, random_state=7).fit(rows, labels)
    rows, answers = rows[:200].tolist(), model.predict(rows[:200]).tolist()
    with tempfile.TemporaryDirectory() as folder:
        server = Server(registered(pathlib.Path(folder), model), OMP_NUM_THREADS="1").wait_until(200)
        with contextlib.closing(server.process.stdout):
            for clients in map(int, args.clients.split(",")):
                results: Any = multiprocessing.Queue()
                api_client = multiprocessing.Process(
                    target=request, args=(server.port, clients, rows, answers, args.seconds, results)
                )
                api_client.start()
                latencies, wrong, rejected = results.get()
                api_client.join()
                latencies.sort()
                figures = {
                    "bench": "serving_load",
                    "clients": clients,
                    "requests_per_s": round(len(latencies) / args.seconds, 1),
                    "p50_ms": round(latencies[len(latencies) // 2] * 1000, 1),
                    "p99_ms": round(latencies[int(len(latencies) * 0.99)] * 1000, 1),
                    "wrong": wrong,
                    "refused": rejected,
                    "cores": os.cpu_count(),
                }
                print(json.dumps(figures), flush=True)
            server.process.terminate()
            server.end()


if __name__ == "__main__":
    main()

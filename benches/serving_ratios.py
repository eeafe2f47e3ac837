"""Reads serving benchmark results, and compares the platform with the best other server at each client count."""

import json
import statistics
import sys
from collections import defaultdict

OURS = ("Gateway", "Replica")


def main(model: str) -> None:
    """Prints the comparison. Each figure is the median over the benchmark rounds."""
    rounds: dict[int, dict[str, list[dict[str, float]]]] = defaultdict(lambda: defaultdict(list))
    for line in map(json.loads, sys.stdin):
        if "clients" in line:
            rounds[line["clients"]][line["server"]].append(line)
        elif "error" in line:
            print(line["error"], file=sys.stderr)
    for clients, servers in rounds.items():
        rates, p99s = (
            {server: statistics.median(result[key] for result in lines) for server, lines in servers.items()}
            for key in ("requests_per_s", "p99_ms")
        )
        best = max(rates.keys() - set(OURS), key=rates.__getitem__)
        peer = {"peer": best, "peer_value": rates[best], "peer_p99_ms": p99s[best]}
        for ours in (server for server in OURS if server in servers):
            case = {"bench": "serving_peers", "model": model, "server": ours, "clients": clients}
            figure = {"value": rates[ours], "unit": "requests/s", "p99_ms": p99s[ours]}
            counts = {key: sum(result[key] for result in servers[ours]) for key in ("errors", "checked", "wrong")}
            print(json.dumps({**case, **figure, **counts, **peer, "ratio": round(rates[ours] / rates[best], 2)}))


if __name__ == "__main__":
    main(*sys.argv[1:])

"""Prints what the ledger charged between two moments, computed without the platform's code.

ledger.py DATABASE SINCE_US UNTIL_US
"""

import json
import sqlite3
import sys

# One GPU-hour in the ledger's unit, milli-GPU microseconds.
GPU_HOUR = 1000 * 3_600_000_000


def main(database: str, since_us: int, until_us: int) -> None:
    with sqlite3.connect(database, timeout=30) as connection:
        rows = connection.execute(
            "SELECT start_us, end_us, share_milli, price_per_gpu_hour_micro FROM ledger"
        ).fetchall()

    def charged_until(at_us: int) -> int:
        return sum(max(0, min(end, at_us) - start) * share * price // GPU_HOUR for start, end, share, price in rows)

    crossing = sum(start < until_us < end for start, end, _, _ in rows)
    cost_micro = charged_until(until_us) - charged_until(since_us)
    print(json.dumps({"rows": len(rows), "crossing_the_end": crossing, "cost_micro": cost_micro}))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))

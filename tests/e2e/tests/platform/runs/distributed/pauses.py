"""Pauses training at a known step, so that the test can interrupt the run there."""

import os
import time

from engineersofai_platform._distributed import stopping

ATTEMPT = int(os.environ["PLATFORM_ATTEMPT"])


def until_stopped():
    """Pauses only the last rank, so that the stop signal reaches the other ranks during a collective operation."""
    if ATTEMPT == 1 and int(os.environ["RANK"]) == int(os.environ["WORLD_SIZE"]) - 1:
        print("waiting for the stop")
        while not stopping.is_deferred():
            time.sleep(0.05)

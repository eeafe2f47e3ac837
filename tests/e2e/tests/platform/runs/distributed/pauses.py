"""Holds training at a known step until the test has done its part."""

import os
import time

from engineersofai_platform._distributed import stopping

ATTEMPT = int(os.environ["PLATFORM_ATTEMPT"])


def until_stopped():
    """Holds only the last rank, so the others are inside a collective when the stop arrives."""
    if ATTEMPT == 1 and int(os.environ["RANK"]) == int(os.environ["WORLD_SIZE"]) - 1:
        print("waiting for the stop")
        while not stopping.is_deferred():
            time.sleep(0.05)

"""Prints the settings that the launcher gave this worker. A single write keeps workers' lines from interleaving."""

import sys
from os import environ

precision = environ.get("ACCELERATE_MIXED_PRECISION")
sys.stdout.write(f"rank {environ['RANK']} of {environ['WORLD_SIZE']}: {precision} {' '.join(sys.argv[1:])}\n")

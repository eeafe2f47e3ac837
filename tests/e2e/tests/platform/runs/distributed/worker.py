"""Prints what a launcher has given this worker, in one write so that lines of workers do not mix."""

import sys
from os import environ

precision = environ.get("ACCELERATE_MIXED_PRECISION")
sys.stdout.write(f"rank {environ['RANK']} of {environ['WORLD_SIZE']}: {precision} {' '.join(sys.argv[1:])}\n")

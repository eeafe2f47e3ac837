"""Coordinates the processes of a run: collectives, stop signals and failure reports."""

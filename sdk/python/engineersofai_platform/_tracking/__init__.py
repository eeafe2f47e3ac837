"""Records what a run logs to a journal on disk, and uploads that journal."""

"""The ways to run a pipeline: in this process, on the platform, or by submitting it."""

"""HTTP client for the coordinator's API."""

"""The HTTP layer: routes, request formats, admission and batching."""

"""Framework-specific loaders and inference optimizations."""

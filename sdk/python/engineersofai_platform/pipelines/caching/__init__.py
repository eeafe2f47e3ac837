"""The step cache: keys, recorded dependencies, and the decision to reuse a result."""

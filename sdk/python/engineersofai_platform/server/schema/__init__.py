"""Validates request values against a model's signature, and converts them to its input types."""

"""Saves a model with its signature, source code, requirements and drift reference."""

from .names import check_name

__all__ = ["check_name"]

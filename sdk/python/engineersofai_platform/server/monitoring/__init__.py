"""Monitors a served model for drift and live accuracy."""

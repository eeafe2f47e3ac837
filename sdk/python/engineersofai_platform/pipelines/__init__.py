"""Pipelines: plain Python functions whose steps are runs. docs/pipelines.md is the manual.

`declaring` has the decorators. A pipeline passes its steps to a driver: `drivers.local` calls them in this process, and
`drivers.remote` submits runs that execute `step`. Each step is a new process, so the modules that `step` imports must
stay small.
"""

"""Tests and measures tensors on a GPU: `python -m ucrpc.gpucheck --help`. It has no API.

`_checks` has programs whose results must be right. `_figures` times the loads of `_loads` in each of the `_ways`.
Each is a job of `_jobs`, with processes of its own.
"""

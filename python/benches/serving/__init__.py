"""Times what model servers and trainers do, next to the library that a user would pick instead.

`rows` defines what is measured, and `lab` starts the processes. Those run `tokens`, `weights`, `calls` or `batches`,
each of which has a function `serve` and a function `call`. `../README.md` has the command and the figures.
"""

"""The generator: `python -m ucrpc.gen --help`. It has no API."""

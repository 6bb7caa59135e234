"""What all other subpackages build on. Nothing here knows arrays, servers or channels.

`_errors` has the exceptions of calls, with the codes of `_errno`. `_metadata` encodes metadata, and `_file` has `File`.
`_reactor` awaits the operations of the native module, and `_sans_io` runs a generator of them on a thread or on a loop,
so that each procedure is written once. `_futures` runs calls in the background, and `_exit` waits for them when the
program ends. `_threads` starts real threads also under gevent, `_logging` forwards the native log, and `_tracebacks`
keeps exceptions from holding the caller's memory.
"""

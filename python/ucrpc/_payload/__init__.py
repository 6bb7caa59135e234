"""How the arrays of a call travel, in the same way for clients and servers.

`_options` prepares what a call sends, and `_received` has what arrives, such as `Reply`. Large messages take the
chunked transfer of `_chunked`, and the arrays of `_freeze` need no copy. For `into`, `_targets` matches the program's
arrays with those of a message, `_aliasing` checks those that share memory, `_ownership` decides who waits for that
memory, and `_weak_buffer` lets a reply refer to it without holding it. `_current_call` links a handler's own calls to
the call that it serves.
"""

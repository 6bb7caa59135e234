"""How the arrays of a call travel, in the same way for clients and servers.

`_outgoing` owns the arrays that leave, and `_incoming` those that arrive for `into` or in pieces. Both keep them as a
list of spans, which `src/memory/spans.rs` builds. `_options` prepares a call, and `_received` has what a program reads,
such as `Reply`. Large messages take the chunked transfer of `_chunked`, and the arrays of `_freeze` need no copy. For
`into`, `_targets` matches the program's arrays with those of a message, `_aliasing` checks those that share memory,
`_ownership` decides who waits for that memory, and `_weak_buffer` lets a reply refer to it without holding it.
`_current_call` links a handler's own calls to the call that it serves.
"""

"""Turns the arguments and results of a `Service` into JSON with arrays beside it, and back. Nothing here does I/O.

`_method` has a function with its signature, which `_arguments` applies to a message. `_decorators` and `_stream_hints`
tell whether the function is async or streams. `_values` converts one value by its annotation, with `_records` for
dataclasses, and with `_pydantic_models` and `_unset` for pydantic. `_json` writes and reads the result, and
`_stream_items` the items of streams.

A value arrives as it was sent, or its call fails. `_validation` searches the annotation's `_type_tree` for what either
side can tell alone. For the rest, the sender adds `_notes`, and the receiver's `_arrival` compares its value with them.
Both use `_members` and `_digests`. The sender constructs and validates nothing, so no hook of a class runs there.
"""

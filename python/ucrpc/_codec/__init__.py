"""Turns the arguments and results of a `Service` into JSON with arrays beside it, and back. Nothing here does I/O.

`_method` has a function with its signature, which `_arguments` applies to a message. `_decorators` and `_stream_hints`
tell whether the function is async or streams. `_values` converts one value by its annotation, with `_records` for
dataclasses, and with `_pydantic_models` and `_unset` for pydantic. `_json` writes and reads the result, and
`_stream_items` the items of streams. `_validation` refuses a value that would not arrive as it was sent: it searches
the annotation's `_type_tree`, and lets `_round_trip` try what the receiver will do.
"""

"""Servers, services and the life of a call.

`_blocking_server` and `_async_server` take requests from the native module, and share their options, routes and threads
in `_base_server`. `_service` makes a `Handler` of each function. `_handler` has the life of a call as one coroutine,
which `_runners` runs as a task or on a thread, where `_async_bridge` lets it enter async interceptors. `_call` has the
state of one call. The program sees that through `_context`, and reads a client's stream through `_requests`.
`_destination` receives into the server's own arrays. `_gate` keeps all other calls out meanwhile, each of which has a
`_permit`. `_poisoning` stops a server whose arrays are partly written. `_chunked_calls` serves chunked transfers.
`_decoded_size` lets the server weigh a request of protobuf before it is decoded, and `_json_budget` one of JSON.
"""

"""Channels, and the calls that they make.

`_blocking_channel` and `_async_channel`, whose streams are in `_async_stream`, share their state and the steps of a
call in `_base_channel`. `_channel_options` has their options, and `_stats` their counters. `_hooks` adds the token and
the metadata to each call, and runs the `_interceptors`. `_renewal` renews the token of open streams. `_binding` calls
the methods of a `Service` through bound functions and proxies.
"""

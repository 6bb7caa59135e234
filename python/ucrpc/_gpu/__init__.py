"""Moves tensors between a GPU and the host.

`_staging` splits a transfer into batches, which pass through the buffers of `_pinned`. The threads of `_copiers` make
every call of torch that may wait for a device.
"""

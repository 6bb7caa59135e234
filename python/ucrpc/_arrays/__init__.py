"""Arrays in memory, and their bytes on the wire.

`_ndarrays` turns what a program passes into NumPy's arrays, with `_dlpack` for the tensors of other libraries and
`_arrow` for Arrow's tables. `_device` recognizes a tensor on a GPU, which `_gpu` then moves. `_dtypes` names the types
of elements, `_layout` describes the arrays of an attachment, and `_cursor` packs those that are strided or on a
device. `_region` allocates arrays in registered memory.
"""

"""Linux's error numbers, which are codes on the wire. On macOS, the module `errno` has other ones."""

EPERM = 1
ENOENT = 2
EAGAIN = 11
EEXIST = 17
EINVAL = 22
EMSGSIZE = 90
ECANCELED = 125

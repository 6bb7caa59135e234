"""With this folder in `PYTHONPATH`, each new loop is uvloop's: those of tests, of their children, and of the package.

`uvloop.install` would do that through a policy, which Python 3.14 deprecates.
"""

import asyncio

import uvloop

asyncio.new_event_loop = asyncio.events.new_event_loop = uvloop.new_event_loop

"""Written against release d623b8df. Never edit it. `python calls.py ADDRESS...` calls, and prints the transports."""

import sys

import services

import ucrpc


def call(address, outage_timeout):
    with ucrpc.Channel(address, timeout=120, outage_timeout=outage_timeout) as channel:
        channel.connect()
        assert channel.bind(services.double)(21) == 42
        pages = list(channel.bind(services.pages)(20))
        assert len(pages) == 20 and all((page == number).all() for number, page in enumerate(pages))
        return channel.transports[0]


if __name__ == "__main__":
    print(*(call(address, 30) for address in sys.argv[1:]))

// Each process has a cable, which `echo 1 >/proc/PID/card_unplugged` pulls and `echo 0` puts back. Its sockets are not affected.
// `echo 2` holds up only what the process sends.
//
// The fabric's file `cables.0` has the text that was last written for each process.
#pragma once

// Linux has no higher process ids.
enum { MOST_PROCESSES = 1 << 22 };

struct cable {
    _Atomic char unplugged[8];
};

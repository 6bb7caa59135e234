// Each process has a cable, which `echo 1 >/proc/PID/card_unplugged` pulls and `echo 0` puts back. Its sockets are not affected.
//
// The fabric's file `cables.0` has the text that was last written for each process.
#pragma once

enum cable_state {
    WORKING = '0',
    UNPLUGGED = '1',
    // Its work waits, as behind the messages of others at a busy receiver. Its card still takes and acknowledges what comes.
    HELD_UP = '2',
    // Its reads, or all of its posts over RC, happen at the last moment: see verbs/late.c.
    LATE_READS = '3',
    LATE_SENDS = '4',
};

// Linux has no higher process ids.
enum { MOST_PROCESSES = 1 << 22 };

struct cable {
    _Atomic char unplugged[8];
};

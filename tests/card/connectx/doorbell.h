// The page into which a program stores when it has posted work or armed a ring. The engine ignores what is stored, and reads the rings.
#pragma once

// The registers for arming are in the first half of the page, and those for sending follow.
enum { SEND_REGISTERS = 2048, SEND_REGISTER_BYTES = 256 };
extern char *doorbell;

// Returns a descriptor that becomes readable at the first store after `watch_doorbell`, or -1 if the kernel does not allow that.
int open_doorbell(void);
void watch_doorbell(void);
// Lets the threads that have stored go on.
void answer_doorbell(void);

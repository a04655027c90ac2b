#!/bin/bash
# Runs a command on CPU time that no other process wants: idle.sh COMMAND...
#
# Many kernels first divide the CPU time between sessions ("autogroup" in sched(7)). The command therefore gets its own
# session with the lowest priority. It is killed when its parent exits, because the terminal's signals do not reach it.
exec setsid setpriv --pdeathsig KILL sh -c '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$@"' - "$@"

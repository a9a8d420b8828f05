# Functions for the scripts of restarts.rs. They act on the mount $A.
# shellcheck shell=bash

worker() { until "$CTL" mount --worker "$A"; do sleep 0.1; done; }

# Kills a worker, and waits until the next one serves.
crash() { # worker
    kill -KILL "$1"
    until test "$(worker)" != "$1"; do sleep 0.1; done
}

# Sends a signal to the worker while the changes of some Python statements are in its journal.
with_unsent() { # signal, worker, statements, command to run afterwards
    python3 -c "
import holds, os, signal
with holds.Hold('$A', 'journal') as journal:
    $3
    journal.await_arrival()
    holds.halt($2, signal.SIG$1)
assert os.system('${4:-}') == 0"
}

# Changes a directory so that the unsent changes of a stopped mount there cannot be applied any more.
overtake() { touch "$1"/{other,file,next}; }

exec 9>&2
BASH_XTRACEFD=9
set -x

# What the programs share. Only their stdout is compared; stderr is searched for warnings.
# Both clusters have the nodes h1 and h2, each with 4 CPUs, 2 GPUs and 2 of the resource `disk`. h2 has the feature
# `fast` and is the partition `small`. There are the licence `solver` and the accounts `physics` and `biology`.

# batch OPTION... <SCRIPT: runs a script to its end, and prints its output and how it has ended.
batch() {
    { echo '#!/bin/bash'; cat; } >job.sh
    job=$(sbatch --parsable --output=out --error=err "$@" job.sh) || { echo refused; return; }
    ended "$job"
    cat out
    cat err >&2
}

# submit OPTION...: sets $job.
submit() { job=$(sbatch --parsable --output=/dev/null "$@") || echo refused; }

# eventually COMMAND...: repeats it until it succeeds.
eventually() { until "$@"; do sleep 0.2; done; }

# ended JOB: waits for its end, and prints its state and exit code.
ended() {
    local rows
    has_ended() {
        rows=$(scontrol --oneliner show job "$1" | sed -E 's/.* JobState=([A-Z_]+) .* ExitCode=([0-9:]+) .*/\1|\2/')
        [[ ! $rows =~ PENDING|RUNNING|SUSPENDED|SIGNALING|COMPLETING ]]
    }
    eventually has_ended "$1"
    # The exit code of a job that was killed depends on when it is asked for.
    sed -E 's/^(CANCELLED|TIMEOUT).*/\1/' <<<"$rows"
}

# accounted: real Slurm tells its database of new jobs every five seconds.
accounted() { [ -z "$SLURM_CONF" ] || sleep 12; }

# reaches JOB STATE: waits until squeue shows only that state for it.
reaches() {
    has_state() { [ "$(squeue -h -j "$1" -o %T | sort -u)" = "$2" ]; }
    eventually has_state "$@"
}

# status COMMAND...: prints its exit code after its output.
status() { "$@"; echo "exit $?"; }

# without_id: replaces $job at the start of a line.
without_id() { sed -E "s/^ *$job([^0-9] *|$)/JOB /"; }

# variables NAME...: prints those with SLURM_ before these names on one line. Jobs have it too.
variables() {
    local name line=
    for name; do line+="$name=$(printenv "SLURM_$name" || echo unset) "; done
    echo "$line"
}
mkdir -p bin
{ echo '#!/bin/bash'; declare -f variables; echo 'variables "$@"'; } >bin/variables
chmod +x bin/variables
PATH=$PWD/bin:$PATH

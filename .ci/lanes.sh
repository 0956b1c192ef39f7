# Sourced by .ci/run: runs its parts side by side, times them, and notices the first that fails.
# A part is a shell function, or FUNCTION:ARGUMENT, and a lane runs parts one after the other. Logs go to the directory
# `records`. If the directory `passed` is named, each part of a lane that passes leaves its log there, and is not run again.
# shellcheck shell=bash

declare -A lanes=() # the parts of each lane that runs, by its process id

# Runs a part, and then prints its output in one piece, so that lanes do not mix their lines.
run_part() {
  local status TIMEFORMAT="%0R %0U %0S $1"
  # No `||` or `if` here: within those, Bash would ignore a command that fails in the middle of the part.
  set +e
  { time { (set -e; "${1%%:*}" "${1#*:}") >"$records/$1.log" 2>&1; }; } 2>>"$records/times"
  status=$?
  set -e
  printf '\n== %s has ended at %s s with exit code %s\n%s\n' "$1" "$SECONDS" "$status" "$(cat "$records/$1.log")"
  [ "$status" = 0 ] || echo "$1" >>"$records/failed"
  [ -n "${keep_going:-}" ] || return "$status"
}

run_part_once() {
  [ -n "${passed:-}" ] || { run_part "$1"; return; }
  [ ! -e "$passed/$1.log" ] || { printf '\n== %s has passed before\n' "$1"; return; }
  run_part "$1"
  grep -qsxF "$1" "$records/failed" || cp "$records/$1.log" "$passed"
}

# begin_lane PART...: in a process group of its own, by which `stop_lanes` reaches all its processes.
begin_lane() {
  local part
  set -m
  { for part in "$@"; do run_part_once "$part"; done; } &
  lanes[$!]=$*
  set +m
}

# Waits until all lanes have ended. Exits as soon as one has failed, unless `keep_going` is set.
join_lanes() {
  local pid
  while [ ${#lanes[@]} -gt 0 ]; do
    # `wait -n` would miss a lane that has ended before the call.
    for pid in "${!lanes[@]}"; do
      ! kill -0 "$pid" 2>/dev/null || continue
      wait "$pid" || [ -e "$records/failed" ] || echo "${lanes[$pid]}" >"$records/failed" # it was killed
      unset "lanes[$pid]"
    done
    [ -n "${keep_going:-}" ] || require_no_failure
    sleep 0.5
  done
}

require_no_failure() {
  [ ! -e "$records/failed" ] || die "these parts have failed (see above): $(xargs <"$records/failed")"
}

# Interrupts as Ctrl-C does, so that the tests stop their clusters and remove their mounts.
stop_lanes() {
  local pid deadline=$((SECONDS + 60))
  for pid in "${!lanes[@]}"; do kill -INT -- "-$pid" 2>/dev/null || true; done
  for pid in "${!lanes[@]}"; do
    while kill -0 "$pid" 2>/dev/null && [ "$SECONDS" -lt "$deadline" ]; do sleep 0.1; done
    kill -KILL -- "-$pid" 2>/dev/null || true
  done
}

# The end of a long log may be all that is kept, and the parts that were interrupted have printed since.
repeat_first_failure() {
  local part
  [ -e "$records/failed" ] && read -r part _ <"$records/failed" || return 0
  printf '\n== the end of %s, which failed first\n' "$part"
  tail -n 60 "$records/$part.log" | cut -c 1-300 || true
}

# name_full_disk DIRECTORY NEEDED_GIB: daemons keep some GiB of a disk free, so tests fail in odd ways before it is full.
name_full_disk() {
  local free_gib
  [ -e "$records/failed" ] || return 0
  free_gib=$(df -P -k "$1" | awk 'NR == 2 { print int($4 / 1024 / 1024) }')
  [ "$free_gib" -lt "$2" ] || return 0
  printf '\n== The disk of %s has only %s GiB free, and the tests need %s. That may be the cause.\n' "$1" "$free_gib" "$2"
}

# Parts share the cores, so only the processor's minutes add up. They lack the daemons that have left their parents.
print_times() {
  printf '\n%-32s %8s %18s\n' part minutes "processor minutes"
  awk '{ printf "%-32s %8.1f %18.1f\n", $4, $1 / 60, ($2 + $3) / 60; sum += $2 + $3 }
    END { printf "%-32s %8.1f %18.1f\n", "the whole run", whole / 60, sum / 60 }' whole="$SECONDS" "$records/times"
}

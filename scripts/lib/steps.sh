# shellcheck shell=bash
# Runs the steps of scripts/test. Each step has a log in $logs, which scripts/test_summary.py reads at the end.
# A step that cannot run on this machine prints `skipped: NAME (REASON)` last and exits with 3.

background=()

# Thousands of passing tests would hide everything else. The log has them.
hide_passing_tests() {
  grep --line-buffered --text --invert-match --extended-regexp '^(test .* \.\.\. ok|running [0-9]+ tests?|)$|^test result: ok\. 0 passed'
}

step() { # NAME COMMAND...
  local name=$1 started=$SECONDS status outcome
  local log="${logs:?}/${name//[^[:alnum:]]/-}.log"
  shift
  printf '\n== %s\n' "$name"
  "$@" 2>&1 </dev/null | tee "$log" | hide_passing_tests
  status=${PIPESTATUS[0]}
  if ((status == 0)); then
    outcome=ok
  elif ((status == 3)) && [[ $(tail -n 1 "$log") == 'skipped: '* ]]; then
    outcome=skipped
  else
    outcome=FAILED
  fi
  printf '== %s: %s, %d s\n' "$name" $outcome $((SECONDS - started)) | tee --append "$log"
  [[ $outcome != FAILED ]]
}

# Runs steps next to the following ones. Their output appears at `wait_for_background`, so that it is not interleaved.
in_background() { # COMMAND...
  "$@" >"$logs/background-${#background[@]}.out" 2>&1 &
  background+=($!)
}

wait_for_background() {
  local number
  for number in "${!background[@]}"; do
    wait "${background[number]}"
    cat "$logs/background-$number.out"
  done
  rm -f "$logs"/background-*.out
  background=()
}

# Bash starts background jobs with Ctrl-C ignored, so they would outlive the script.
kill_tree() { # PID
  local child children
  children=$(cat /proc/"$1"/task/*/children 2>/dev/null)
  kill "$1" 2>/dev/null
  for child in $children; do kill_tree "$child"; done
}

stop_background() {
  local job
  for job in "${background[@]}"; do kill_tree "$job"; done
}

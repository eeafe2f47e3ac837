# shellcheck shell=bash
# Runs the steps of scripts/check and scripts/test. Each step has a log in $logs, which scripts/test_summary.py reads.
# A step that cannot run on this machine prints `skipped: NAME (REASON)` last and exits with 3.

background=()

# Sets `logs` to an empty folder, and prepares the environment of the steps.
begin_steps() { # NAME
  logs=$PWD/target/test-logs/$1
  rm -rf "$logs" && mkdir -p "$logs" && scripts/check-python || return

  # Tests start Python thousands of times, and the shim of a version manager such as pyenv is slower than Python itself.
  # Nodes install packages with uv if it is on the path.
  PATH=$PWD/target/tools/bin:$PWD/target/tools/servers/bin:$(python3 -c 'import os, sys; print(os.path.dirname(sys.executable))'):$PATH
  # Keeps the caches of uv, pip and npm inside the checkout.
  export XDG_CACHE_HOME=$PWD/target/cache npm_config_cache=$PWD/target/cache/npm
}

summarize() { # [--no-tests] FOLDER...
  local allowed=()
  [[ ${CI:-} != true ]] || allowed=(--allowed-skips tests/allowed-skips.txt)
  printf '\n== summary, after %d min %d s\n' $((SECONDS / 60)) $((SECONDS % 60))
  python3 scripts/test_summary.py "${allowed[@]}" "$@"
}

# Thousands of passing tests would hide everything else. The log has them.
hide_passing_tests() {
  grep --line-buffered --text --invert-match --extended-regexp '^ +(PASS|LEAK) \[|^$'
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

# shellcheck shell=bash
# Runs the steps of .ci/run, and reports their results. The caller defines STEPS and run_proof.
# tests/tidy/ci_runner.rs tests it.

# ---------------------------------------------------------------------------------------------------- the table

# Prints a column of a step's line.
column() {
  awk -v step="$1" -v column="$2" '$1 == step { print $column }' <<<"$STEPS"
}

needs_of() {
  column "$1" 3 | tr , ' ' | sed 's/^-$//'
}

command_of() {
  grep "^$1 " <<<"$STEPS" | sed -E 's/^([^ ]+ +){3}//'
}

# Prints the steps that have one of these names, or are in one of these groups.
steps_of() {
  local name
  for name in "$@"; do awk -v name="$name" '$1 == name || $2 == name { print $1 }' <<<"$STEPS"; done
}

list_steps() {
  local step
  while read -r step _; do
    printf '%-15s %-11s %s\n' "$step" "$(column "$step" 2)" "$(command_of "$step")"
  done < <(grep . <<<"$STEPS")
}

# ---------------------------------------------------------------------------------------------------- running steps

# Prints to the terminal, also from the background.
say() {
  printf '%s ci: %s\n' "$(date +%T)" "$1" >&3
}

# Adds up the output of `times` in a file.
cpu_seconds() {
  awk -F '[ms] ?' '{ sum += 60 * ($1 + $3) + $2 + $4 } END { printf "%d", sum }' "$1"
}

# Prints `passed`, `failed`, `skipped` or nothing.
result_of() {
  if [ -e "$scratch/results/$1" ]; then cut -d ' ' -f 1 "$scratch/results/$1"; fi
}

# Runs the steps that have no result yet, each after those that it needs. A failure only stops the steps that need it.
run() {
  local step need
  for step in "$@"; do
    if [ -n "$(result_of "$step")" ]; then continue; fi
    for need in $(needs_of "$step"); do
      run "$need"
      if [ "$(result_of "$need")" != passed ]; then
        echo "skipped $step" >"$scratch/results/$step"
        continue 2
      fi
    done
    run_command "$step"
  done
}

run_command() {
  local step=$1 began=$SECONDS code result=passed
  say "$step"
  # Bash ignores `set -e` in a command whose status is tested, so the subshell must stand alone.
  set +e
  (
    set -e
    # shellcheck disable=SC2064 # the local variable is gone when a failure ends the subshell
    trap "times >'$scratch/$step.times'" EXIT
    eval "$(command_of "$step")"
  ) 3>&-
  code=$?
  set -e
  if [ "$code" = 0 ]; then
    say "$step: passed in $((SECONDS - began)) s"
  else
    say "FAILED: $step (exit code $code)"
    result=failed
  fi
  printf '%s %-15s %5s s, %5s s of CPU time\n' "$result" "$step" $((SECONDS - began)) \
    "$(cpu_seconds "$scratch/$step.times")" >"$scratch/results/$step"
}

# Starts steps at the lowest priority, so that they use only idle processors. Their output is printed later.
in_background() {
  # Job control gives them a process group, which can be ended as a whole.
  set -m
  (
    set +m
    renice -n 19 -p "$BASHPID" >/dev/null
    run "$@"
  ) >"$scratch/background" 2>&1 &
  background=$!
  set +m
}

finish_background() {
  wait "$background"
  background=
  cat "$scratch/background"
}

# ---------------------------------------------------------------------------------------------------- the report

results() {
  find "$scratch/results" -type f -exec cat {} +
}

# Prints the steps with this result on one line.
steps_with() {
  results | awk -v result="$1" '$1 == result { print $2 }' | sort | xargs
}

finish() {
  local code=$? failed
  if [ -n "$background" ]; then kill -- "-$background" 2>/dev/null || true; fi
  results | sed '/^skipped /d' | sort -k 5 -n
  say "$((SECONDS / 60)) min, $(results | awk '{ sum += $5 } END { printf "%d", sum / 60 }') min of CPU time"
  if [ -n "$(steps_with skipped)" ]; then say "skipped: $(steps_with skipped)"; fi
  failed=$(($(steps_with failed | wc -w)))
  if [ "$failed" != 0 ]; then
    say "FAILED: $(steps_with failed)"
    code=1
  elif [ "$is_complete" = no ]; then
    say "FAILED: the run was interrupted"
    failed=1
    code=$((code == 0 ? 1 : code))
  fi
  printf 'ci: %d passed, %d failed\n' "$(steps_with passed | wc -w)" "$failed"
  rm -rf "$scratch"
  exit "$code"
}

main() {
  local name
  if [ "$*" = --list ]; then
    list_steps
    return
  fi
  if [ $# = 0 ]; then set -- proof; fi
  # shellcheck disable=SC2046 # one argument for each group
  if [ "$*" = --all ]; then set -- $(awk 'NF && $2 != "setup" { print $2 }' <<<"$STEPS" | uniq); fi
  for name in "$@"; do
    if [ -z "$(steps_of "$name")" ]; then
      printf '.ci/run: there is no step or group %s; .ci/run --list lists them\n' "$name" >&2
      exit 2
    fi
  done

  exec 3>&1
  scratch=$(mktemp -d) background='' is_complete=no
  mkdir "$scratch/results"
  trap finish EXIT
  # Otherwise the run would go on if a step handled the signal, and might take that for a pass.
  trap 'exit 130' INT
  for name in "$@"; do
    # shellcheck disable=SC2046 # one argument for each step
    if [ "$name" = proof ]; then run_proof; else run $(steps_of "$name"); fi
  done
  is_complete=yes
}

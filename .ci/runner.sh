# shellcheck shell=bash
# Chooses the steps of .ci/run, runs them, and reports their results. The caller defines STEPS, ROTATING and run_proof.
# tests/tidy/ci_runner.rs tests it.

# A rotating step starts only if it should end by this minute. That leaves ten minutes for a wrong estimate.
readonly ROTATION_END_MINUTE=60
# Number of commits after which the next group goes first. The commits of one change then mostly get the same group.
readonly COMMITS_PER_TURN=20
# Minutes of `run_proof` in a fresh clone, on the machine that gave the minutes of the steps.
readonly PROOF_MINUTES=30

# ---------------------------------------------------------------------------------------------------- the table

# Prints a column of a step's line.
column() {
  awk -v step="$1" -v column="$2" '$1 == step { print $column }' <<<"$STEPS"
}

needs_of() {
  column "$1" 4 | tr , ' ' | sed 's/^-$//'
}

command_of() {
  grep "^$1 " <<<"$STEPS" | sed -E 's/^([^ ]+ +){4}//'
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

# Prints `passed`, `failed`, `earlier` for a step that passed in an earlier run, or nothing.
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
      case $(result_of "$need") in passed | earlier) ;; *) continue 2 ;; esac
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
    touch "$record/$step"
  else
    say "FAILED: $step (exit code $code)"
    result=failed
    rm -f "$record/$step"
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

# ---------------------------------------------------------------------------------------------------- choosing steps

# Prints a step that has no result yet, and the same for all that it needs.
steps_before() {
  local need
  if [ -n "$(result_of "$1")" ]; then return; fi
  echo "$1"
  for need in $(needs_of "$1"); do steps_before "$need"; done
}

# Prints the minutes of a step, with those of the steps that must run before it.
minutes_of() {
  local step sum=0
  for step in $(steps_before "$1" | sort -u); do sum=$((sum + $(column "$step" 3))); done
  echo "$sum"
}

# Runs the rotating steps that fit into the time that is left. If the proof was slow, they are expected to be slow too.
rotate() {
  local first step percent=$((100 * SECONDS / (60 * PROOF_MINUTES)))
  first=$(($(git rev-list --count HEAD) / COMMITS_PER_TURN % ${#ROTATING[@]}))
  percent=$((percent > 100 ? percent : 100))
  for step in $(steps_of "${ROTATING[@]:first}" "${ROTATING[@]:0:first}"); do
    if [ $((SECONDS + 60 * $(minutes_of "$step") * percent / 100)) -le $((60 * ROTATION_END_MINUTE)) ]; then
      run "$step"
    fi
  done
}

# Prints the name of the sources: the commit, with a hash of the changes if there are any.
sources() {
  local changes=
  if [ -n "$(git status --porcelain)" ]; then
    changes=-$({ git diff HEAD --binary && git ls-files -z --others --exclude-standard | xargs -0r cksum; } | cksum)
  fi
  echo "$(git rev-parse HEAD)${changes%% *}"
}

# Creates the folder that records the passed steps. The builds in target now change, so older records must go.
begin_record() {
  local name
  name=$(sources)
  record=target/ci/$name
  mkdir -p "$record"
  find target/ci -mindepth 1 -maxdepth 1 ! -name "$name" -exec rm -r {} +
}

# Takes over the results of an unfinished run. Installations and builds run again, which is quick if nothing has changed.
continue_record() {
  local step
  for step in $(steps_of proof "${ROTATING[@]}" nightly); do
    if [ -e "$record/$step" ]; then echo "earlier $step" >"$scratch/results/$step"; fi
  done
}

# ---------------------------------------------------------------------------------------------------- the report

# Prints the checks with this result on one line.
checks_with() {
  local step
  for step in $(steps_of proof "${ROTATING[@]}" nightly); do
    if [ "$(result_of "$step")" = "$1" ]; then printf ' %s' "$step"; fi
  done
}

count_results() {
  find "$scratch/results" -type f -exec cat {} + | grep -cE "^($1) " || true
}

finish() {
  local code=$? failed
  if [ -n "$background" ]; then kill -- "-$background" 2>/dev/null || true; fi
  find "$scratch/results" -type f -exec cat {} + | sed '/^earlier /d' | sort -k 3 -n
  say "$((SECONDS / 60)) min"
  if [ -n "$(checks_with earlier)" ]; then say "passed in an earlier run:$(checks_with earlier)"; fi
  say "passed:$(checks_with passed)"
  if [ -n "$(checks_with '')" ]; then say "not run:$(checks_with '')"; fi
  failed=$(count_results failed)
  if [ "$failed" != 0 ]; then
    say "FAILED: $(cat "$scratch"/results/* | awk '$1 == "failed" { print $2 }' | xargs)"
    code=1
  elif [ "$is_complete" = no ]; then
    say "FAILED: the run was interrupted"
    failed=1
    code=$((code == 0 ? 1 : code))
  fi
  printf 'ci: %s passed, %s failed\n' "$(count_results 'passed|earlier')" "$failed"
  rm -rf "$scratch"
  exit "$code"
}

main() {
  local name
  if [ "$*" = --list ]; then
    list_steps
    return
  fi
  for name in "$@"; do
    if [ "$*" != --all ] && [ -z "$(steps_of "$name")" ]; then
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
  begin_record
  if [ $# = 0 ]; then
    run_proof
    if [ "$(count_results failed)" = 0 ]; then rotate; fi
  elif [ "$*" = --all ]; then
    continue_record
    run_proof
    # shellcheck disable=SC2046 # one argument for each step
    run $(steps_of "${ROTATING[@]}" nightly)
    if [ "$(count_results failed)" = 0 ]; then rm -r "$record"; fi
  else
    for name in "$@"; do
      # shellcheck disable=SC2046 # one argument for each step
      if [ "$name" = proof ]; then run_proof; else run $(steps_of "$name"); fi
    done
  fi
  is_complete=yes
}

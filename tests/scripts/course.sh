#!/usr/bin/env bash
# Runs every command of the course in docs/guide, in order: the lines of `sh` blocks, and the `text` blocks with commands for the demo,
# each of which gets a cluster of its own. A line of an `sh` block must end with exit code 0, or with the one that a comment behind it
# names (`# exit code 1`). In the demo, `get` may also report a missing key (3), and every command of a block with a `fault` an
# unhealthy cluster (5) or an unknown outcome (6).
#
#   tests/scripts/course.sh [PAGE...]      pages to run [default: all]
#
# BIN is the directory of kvctl and kvserver [default: target/debug].
set -euo pipefail
cd "$(dirname "$0")/../.."

dir=$(mktemp -d "${TMPDIR:-/tmp}/synod-course.XXXXXX")
log=$dir/log
trap 'rm -rf "$dir"' EXIT

# Runs the commands in a file on a new demo cluster.
on_demo() {
  (
    source tests/scripts/demo-cluster.sh target/debug
    faults=$(grep -c '^fault ' "$1" || true)
    while IFS= read -r line; do
      # Nodes register with the shardmaster shortly after the start; until then, a group can't join (4).
      for _ in $(seq 10); do
        code=0
        bash -c "kvctl $line" >"$log" 2>&1 </dev/null || code=$?
        [ "$code" = 4 ] || break
        sleep 0.5
      done
      case $code:$faults:$line in
        0:* | 3:*:get\ * | [56]:[1-9]*) ;;
        *)
          printf 'exit code %s: kvctl %s\n' "$code" "$line"
          tail -n 30 "$log"
          exit 1
          ;;
      esac
    done <"$1"
  )
}

# Writes each block of commands for the demo in a page to a file of its own.
demo_blocks() {
  awk -v dir="$dir" '
    /^ *```text$/ { inside = 1; block = ""; next }
    /^ *```/ {
      if (inside && block ~ /^[a-z]+[ \n]/ && block !~ /\n[>$# ]/) printf "%s", block > (dir "/block-" ++blocks)
      inside = 0
    }
    inside { sub(/^  /, ""); block = block $0 "\n" }' "$1"
}

count=0
[ $# -gt 0 ] || set -- docs/guide/*.md
for page in "$@"; do
  before=$count
  while IFS= read -r line; do
    wanted=0
    if [[ $line =~ ^(.*[^\ ])\ +\#\ exit\ code\ ([0-9]+)$ ]]; then
      line=${BASH_REMATCH[1]}
      wanted=${BASH_REMATCH[2]}
    fi
    code=0
    bash -c "$line" >"$log" 2>&1 </dev/null || code=$?
    if [ "$code" != "$wanted" ]; then
      printf '%s: exit code %s instead of %s: %s\n' "$page" "$code" "$wanted" "$line"
      tail -n 30 "$log"
      exit 1
    fi
    count=$((count + 1))
  done < <(awk '/^ *```sh$/ { inside = 1; next } /^ *```/ { inside = 0 } inside && NF' "$page")
  rm -f "$dir"/block-*
  demo_blocks "$page"
  for block in "$dir"/block-*; do
    [ -e "$block" ] || continue
    on_demo "$block" || { printf '%s: a command for the demo failed\n' "$page"; exit 1; }
    count=$((count + $(wc -l <"$block")))
  done
  if [ "$count" = "$before" ] && grep -q '^ *```' "$page"; then
    printf '%s: none of its blocks was run\n' "$page"
    exit 1
  fi
done
printf 'course: %s commands\n' "$count"
[ "$count" -gt 0 ]

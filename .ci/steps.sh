# shellcheck shell=bash
# Selects, runs and times the steps of .ci/run, in the foreground or in the background.
#
# The caller defines two functions: "tools", which precedes any step and must succeed, and "plan",
# which calls the other steps.

selected=()
background=()
complete=
extended=${KVONCE_FULL_TESTS:-}

# run_plan [--list | --all | NAMES...] runs a tier or the named steps, in the order of the plan.
run_plan() {
	local names name
	names=$(echo tools; every_step)
	[ "$*" != --list ] || { echo "$names"; return; }
	[ "$*" != --all ] || { extended=yes; shift; }
	for name; do
		[[ $name != -* ]] || { echo "usage: $0 [--list | --all | STEP...]" >&2; exit 2; }
		grep -qxF -- "$name" <<<"$names" || { echo "unknown step '$name'; see $0 --list" >&2; exit 2; }
	done
	selected=("$@")
	work=$(realpath -m "${KVONCE_CI_DIR:-$(mktemp -d -t kvonce-ci-XXXXXX)}") # what a rerun can use
	export KVONCE_TEST_RESULTS=${KVONCE_TEST_RESULTS:-$work/results}
	mkdir -p "$work" "$KVONCE_TEST_RESULTS"
	logs=$(mktemp -d -p "$work" logs-XXXXXX) # the files of this run only
	touch "$logs"/{durations,passed,failed,skipped}
	trap finish EXIT
	[ "$#" != 0 ] || rm -f "$KVONCE_TEST_RESULTS"/*.report # An earlier run's results must not count.
	run_step tools tools
	[ ! -s "$logs/failed" ] || exit 1
	plan
	complete=yes
}

# selected_steps goes through the plan, and prints the names of the steps instead of running them.
selected_steps() (
	run_step() { echo "$1"; }
	in_background() { ("$@"); }
	wait_for_background() { :; }
	plan
)

every_step() (
	is_named() { :; }
	selected_steps
)

is_named() { [[ " ${selected[*]} " == *" $1 "* ]]; }

# step NAME COMMAND... runs a command if the step is selected. Its failure does not end the run.
step() { if [ "${#selected[@]}" = 0 ] || is_named "$1"; then run_step "$@"; fi; }

# extended_step is like step, for a step that runs only with --all, in the full run or if it is named.
extended_step() { if [ -n "$extended" ] || is_named "$1"; then step "$@"; fi; }

# sample_step is like step, for a part of an extended step. It is left out if the whole runs.
sample_step() { if [ -z "$extended" ] || is_named "$1"; then step "$@"; fi; }

# full_step is like step, for a step that runs only in the full run or if it is named.
full_step() { if [ -n "${KVONCE_FULL_TESTS:-}" ] || is_named "$1"; then step "$@"; fi; }

# skip REASON ends a step that this machine cannot run. That fails the run if the step was named.
skip() {
	echo "$KVONCE_CI_STEP, because $1" >>"$logs/skipped"
	exit 0
}

# The output appears when the step ends, so that concurrent steps do not mix theirs.
run_step() {
	local name=$1 output=$logs/$1.log result='' TIMEFORMAT='%0R %0U %0S' wall user system status
	local -x KVONCE_CI_STEP=$name
	rm -f "$KVONCE_TEST_RESULTS/$name".*.report
	echo "-- $name: started at $SECONDS s"
	set +e # testing the subshell's status with if or || would disable -e inside it
	# In this shell, time would also count a background job that ends meanwhile.
	(time { (set -e; "${@:2}") >"$output" 2>&1; }) 2>"$output.time"
	status=$?
	set -e
	if [ "$status" != 0 ]; then
		echo "$name" >>"$logs/failed"
		result=": FAILED"
	elif grep -q "^$name," "$logs/skipped"; then
		result=": NOT RUN"
	else
		echo "$name" >>"$logs/passed"
	fi
	read -r wall user system < <(tail -n 1 "$output.time")
	printf '%6d s %6d s  %s\n' "$wall" $((user + system)) "$name$result" >>"$logs/durations"
	flock "$logs" bash -c 'printf "\n== %s\n" "$1"; cat "$2"' - "$name$result" "$output"
}

# in_background COMMAND... runs one or more steps in their own process group, which finish can stop.
in_background() {
	set -m
	"$@" </dev/null &
	set +m
	background+=($!)
}

# wait_for_background waits for the command that was started last. It fails only if that was killed.
wait_for_background() {
	wait "${background[-1]}"
	unset 'background[-1]'
}

finish() {
	local group status=0
	for group in "${background[@]}"; do
		kill -- "-$group" 2>/dev/null || true
	done
	wait
	printf '\n%8s %8s\n' elapsed CPU
	sort -rn "$logs/durations"
	printf '%6d s %6d s  total\n' "$SECONDS" "$(awk '{ sum += $3 } END { print sum + 0 }' "$logs/durations")"
	if [ -z "$complete" ] || [ -s "$logs/failed" ]; then # after a signal, the exit status is not reliable
		report_failures
		exit 1
	fi
	report_coverage
	[ "${#selected[@]}" = 0 ] || [ ! -s "$logs/skipped" ] || status=1
	[ -n "${KVONCE_CI_DIR:-}" ] || rm -rf "$work"
	exit "$status"
}

report_coverage() {
	local omitted
	omitted=$(sample_step() { :; }; every_step | grep -vxFf <(selected_steps) | paste -s -d ' ') || true
	printf '\npassed: %s\n' "$(paste -s -d ' ' "$logs/passed")"
	[ "${#selected[@]}" = 0 ] || omitted="the steps that were not named"
	[ -z "$omitted" ] || echo "NOT RUN: $omitted"
	sed 's/^/NOT RUN: /' "$logs/skipped"
}

# The end of each failure comes again here, because a CI service may show only the end of the output.
report_failures() {
	local name remaining
	while read -r name; do
		printf '\n== %s: FAILED; the end of %s:\n' "$name" "$logs/$name.log"
		tail -n 30 "$logs/$name.log" | cut -c 1-400
	done <"$logs/failed"
	report_coverage
	echo # A short summary comes last, so that one step's output cannot hide the failure of another.
	while read -r name; do
		grep -aE -m 5 '^\s*(--- FAIL|panic:|WARNING: DATA RACE|Error( Trace)?:)' "$logs/$name.log" |
			tr -s ' \t' ' ' | cut -c 1-160 | sed "s/^ */$name: /" || true
	done <"$logs/failed"
	remaining=$(selected_steps | grep -vxF -f "$logs/passed" -f <(cut -d , -f 1 "$logs/skipped") | paste -s -d ' ')
	printf '\nThese steps failed or did not finish. To resume, run:\n%sKVONCE_CI_DIR=%q %s %s\n' \
		"${KVONCE_FULL_TESTS:+KVONCE_FULL_TESTS=1 }" "$work" "$0" "$remaining"
}

# shellcheck shell=bash
# Runs and times the steps of .ci/run, in the foreground or in the background.

complete=
background=()

# step NAME COMMAND... runs a command and records its duration. The output appears when the step
# ends, so that concurrent steps do not mix theirs.
step() {
	local name=$1 output result= TIMEFORMAT='%0R %0U %0S' wall user system status
	shift
	output=$(mktemp -p "$logs")
	echo "-- $name: started at $SECONDS s"
	set +e # testing the subshell's status with if or || would disable -e inside it
	{ time { (set -e; "$@") >"$output" 2>&1; status=$?; }; } 2>"$output.time"
	set -e
	[ "$status" = 0 ] || result=": FAILED"
	read -r wall user system < <(tail -n 1 "$output.time")
	printf '%6d s %6d s  %s\n' "$wall" $((user + system)) "$name$result" >>"$logs/durations"
	flock "$logs" bash -c 'printf "\n== %s\n" "$1"; cat "$2"' - "$name$result" "$output"
	return "$status"
}

# in_background COMMAND... runs one or more steps in their own process group, which finish can stop.
in_background() {
	set -m
	"$@" </dev/null &
	set +m
	background+=($!)
}

# wait_for_background waits for the command that was started last, and fails if that failed.
wait_for_background() {
	wait "${background[-1]}"
	unset 'background[-1]'
}

finish() {
	local group
	for group in "${background[@]}"; do
		kill -- "-$group" 2>/dev/null || true
	done
	wait
	printf '\n%8s %8s\n' elapsed CPU
	cat "$logs/durations"
	printf '%6d s %8s  total\n' "$SECONDS" ''
	rm -rf "$logs"
	[ -z "$complete" ] || echo "all green" # after a signal, the exit status is not reliable
}
trap finish EXIT

# shellcheck shell=bash
# The rule for every test step: nothing may skip unless it is listed here, and a run without a test
# fails.

# allowed_skips prints the reasons for which a Go test may skip in this step and on this machine.
# Each is a part of the message that the test passes to t.Skip.
allowed_skips() {
	echo 'it runs when KVONCE_FULL_TESTS is set'

	# These steps cover many packages, and leave some of their tests to another step.
	case ${KVONCE_CI_STEP:-} in
	quick | production-go | race | race-core | slow)
		echo 'it runs when KVONCE_EXTENDED_TESTS is set'
		echo "'.ci/run guest' builds the guest"
		;;&
	quick | production-go | race | race-core)
		echo 'slow: it runs when KVONCE_SLOW_TESTS is set'
		;;&
	quick | production-go)
		echo 'or run .ci/sdk'
		;;
	race | race-core)
		echo 'lengthy: it runs when KVONCE_SLOW_TESTS is 1'
		echo 'sequential: it runs when KVONCE_SLOW_TESTS is 1'
		;;
	esac

	# The probes are independent of the tests' own, so that a test that skips by mistake fails CI.
	[ "$EUID" = 0 ] || printf '%s\n' 'requires root' 'lets only root attach a filter'
	can_mount_tmpfs || printf '%s\n' 'cannot mount tmpfs' 'needs the permission to mount'
	can_mount_fuse || printf '%s\n' 'FUSE is not available' 'a hung mount needs'
	can_create_networks || echo 'network namespaces'
	command -v python3 >/dev/null || echo 'python3 is not installed'

	# A container may lack these even for root.
	echo 'requires CAP_SYS_NICE'
	echo 'cannot create a pseudo-terminal'
	echo 'cannot simulate a full disk'
	echo 'has no path for a pipe'
}

can_mount_tmpfs() { [ "$EUID" = 0 ] && unshare --mount mount -t tmpfs probe "$PWD" 2>/dev/null; }

can_mount_fuse() { [ "$EUID" = 0 ] && unshare --mount sh -c ': <>/dev/fuse' 2>/dev/null; }

can_create_networks() {
	[ "$EUID" = 0 ] && unshare --mount --net sh -ec 'mount --bind /run /run; ip link add type bridge
		nft add table inet probe; tc qdisc add dev lo root tbf rate 1mbit burst 32kb latency 1s' 2>/dev/null
}

# check_go_tests LOG applies the rule to the output of go test -v. A test's last message is its
# reason to skip. Only a test without subtests counts as run, because Go passes one whose subtests
# all skip.
check_go_tests() {
	ALLOWED=$(allowed_skips) awk '
		BEGIN { split(ENVIRON["ALLOWED"], allowed, "\n") }
		function is_allowed(reason, i) {
			for (i in allowed) if (index(reason, allowed[i])) return 1
			return 0
		}
		{ gsub(/\033\[[0-9;]*m/, "") } # Maven ends its output with colors, and without a line break.
		$1 == "===" { test = $3; if ($2 == "RUN") message[test] = ""; next }
		$1 ~ /^[^ ]+\.go:[0-9]+:$/ { message[test] = $0; next }
		$1 == "---" && $2 ~ /^(PASS|SKIP):$/ {
			if (last_passed != "" && index($3, last_passed "/") != 1) passed = 1
			last_passed = $2 == "PASS:" ? $3 : ""
			if ($2 == "SKIP:" && !is_allowed(message[$3])) {
				print "--- SKIP: " $3 ", for a reason that .ci/skips.sh does not allow:\n" message[$3]
				failed = 1
			}
		}
		/^ok[ \t]/ { # the end of a package
			if ((passed || last_passed != "") && !/\[no tests to run\]/) ran = 1
			passed = 0
			last_passed = ""
		}
		END {
			if (!ran) print "no test ran"
			exit failed || !ran
		}' "$1"
}

# The tests in other languages may never skip.
check_python_tests() { check_summary "$1" '[0-9] (skipped|xfailed)' '[0-9] passed'; }

check_node_tests() { check_summary "$1" '# (SKIP|TODO)|^(#|ℹ) (skipped|todo) [1-9]' '^(#|ℹ) pass [1-9]'; }

check_maven_tests() { check_summary "$1" 'Tests run:.* Skipped: [1-9]' 'Tests run: [1-9]'; }

# check_summary LOG SKIPPED PASSED takes the patterns of the lines that report such tests.
check_summary() {
	if grep -aE -- "$2" "$1"; then
		echo "these tests must not be skipped"
		return 1
	fi
	grep -aqE -- "$3" "$1" || { echo "no test ran"; return 1; }
}

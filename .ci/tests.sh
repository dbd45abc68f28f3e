# shellcheck shell=bash
# The test steps of .ci/run.

export KVONCE_TEST_BROKERS=$brokers
module=$(go list -m)

# The quick run lists the tests that it skipped or shortened, as lines of "NAME DIRECTORY". The file
# has a new path each time, because Go would otherwise use cached results, which list nothing.
quick_tests() {
	local status=0
	KVONCE_CI_STEP=quick KVONCE_SLOW_LIST=$logs/slow-list go_test ./... || status=1
	sed "s, $(pwd -P)/, ./,; s, $PWD/, ./," "$logs/slow-list" >"$work/slow-list"
	[ "$status" = 0 ] || echo "If a package crashed or did not compile, its slow tests are not listed; rerun slow too."
	return "$status"
}

# Go downloads the toolchain that the installation guide selects.
production_go() {
	GOTOOLCHAIN=$(sed -n 's/^export GOTOOLCHAIN=//p' docs/operations/install.md)
	export GOTOOLCHAIN
	GOBIN=$logs go install ./cmd/kvnode ./cmd/kvclient
	go version "$logs/kvnode" | grep -Fx "$logs/kvnode: $GOTOOLCHAIN"
	go_test ./...
}

# go_test ARGUMENTS... runs go test, applies the rule in skips.sh, and shows details only of failures.
# It sets $log to the file with the complete output.
go_test() {
	log=$(mktemp -p "$logs")
	if ! go test -v "$@" >"$log" 2>&1; then
		failures "$log"
		return 1
	fi
	grep -E '^ok' "$log" || true
	check_go_tests "$log"
}

# full_run ARGUMENTS... is go_test with slow tests enabled. It keeps the report.
full_run() {
	KVONCE_SLOW_TESTS=1 go_test -vet=off -timeout 30m "$@" || return
	keep_results "$log"
}

# show_skips shows the tests of the last full_run that this machine cannot run, with the reasons.
show_skips() { grep -B 1 -E -- '--- SKIP' "$log" || true; }

# Runs the tests that the quick run skipped or shortened, except in packages with their own step.
slow_tests() {
	local tests names directories
	[ -s "$work/slow-list" ] || quick_tests
	tests=$(grep -vE '^TestScenarios | \./(broker/.*|sdk/.*|jepsen/sim|internal/testkit/released.*)$' "$work/slow-list")
	names=$(cut -d ' ' -f 1 <<<"$tests" | sort -u | paste -s -d '|')
	mapfile -t directories < <(cut -d ' ' -f 2 <<<"$tests" | sort -u)
	full_run -p 3 -run "^($names)\$" "${directories[@]}"
	show_skips
}

in_guest() {
	[ "$EUID $(uname -m)" = "0 x86_64" ] || skip "building the guest needs root on x86-64"
	install_guest
	KVONCE_TEST_GUEST=$brokers/guest full_run -count=1 -timeout 90m -run '^TestHostsInAGuest$' ./cmd/kvnode
	cat "$log"
}

compatibility() { full_run ./internal/testkit/released/...; }

scenarios() {
	KVONCE_EXTENDED_TESTS=$extended full_run -parallel 3 -run '^TestScenarios$' ./jepsen # they wait most of the time
	show_skips
}

# Virtual time lets this step share the machine with any other. Each test has its own watchdog.
simulation() { full_run -count=1 -timeout 0 ./jepsen/sim; }

archive_sweep() {
	KVONCE_EXTENDED_TESTS=1 full_run -count=1 -timeout 60m -run '^TestFaultSweep$' ./internal/replica/archive
}

adapters() {
	full_run -skip '^TestStarter$' ./broker/... # .ci/spring runs that test
}

one_broker() { full_run -run '^TestConformance$' ./broker/kvrabbitmq; }

sql_tests=tests/sql

# The quick run has the SQLite cases on the pure-Go driver, and cgo selects mattn/go-sqlite3 here. With
# the race detector, this build shares most packages with that of the race step.
sql_inbox() {
	cd "$sql_tests"
	CGO_ENABLED=1 full_run -count=1 -parallel 4 -race -tags libsqlite3 -skip ^TestCitus -bench . -benchtime 1x . \
		-args -keys 1000 -messages 50 -rounds 1 -backlog 1000 -outage 100ms
}

sql_endpoints() {
	cd "$sql_tests"
	CGO_ENABLED=1 full_run -count=1 -parallel 4 -race -tags libsqlite3 -bench . -benchtime 1x ./endpoints \
		-args -rounds 1 -round-time 30ms
	cd ../../examples # whose own step has no race detector
	CGO_ENABLED=1 full_run -count=1 -race -run '^TestSQLMountingsThroughJoin$/^standard$' ./routers
}

outbox_transfers() {
	cd "$sql_tests"
	use_sdks
	CGO_ENABLED=1 full_run -count=1 -parallel 2 -race -tags libsqlite3 -skip ^TestFailover ./transfers
}

broker_failover() {
	use_confluent
	KVONCE_TEST_SPRING_JARS=$(mktemp -d -p "$logs")
	export KVONCE_TEST_SPRING_JARS
	.ci/spring install "$KVONCE_TEST_SPRING_JARS"
	cd "$sql_tests"
	KVONCE_FULL_TESTS=1 full_run -count=1 -timeout 60m -run ^TestFailover ./transfers
	sed -n '/the longest pause/,/^\(===\|---\)/p' "$log"
}

sdks() (cd "$ci/.." && KVONCE_SDK_DIR=$work/sdks .ci/sdk "$@")

java_client() (cd "$ci/.." && KVONCE_JAVA_DIR=$work/java .ci/java "$@")

# use_scripting_sdks enables the tests of Python and TypeScript, until the step ends.
use_scripting_sdks() {
	sdks install
	export KVONCE_TEST_PYTHON=$work/sdks/python/bin/python KVONCE_TEST_NODE_DIR=$work/sdks/node
}

# use_confluent also enables those of TypeScript with Confluent's client, which it compiles once.
use_confluent() {
	use_scripting_sdks
	link_confluent "$KVONCE_TEST_NODE_DIR"
	export KVONCE_TEST_CONFLUENT=1
}

# use_sdks enables the tests of Python, TypeScript and Java.
use_sdks() {
	use_scripting_sdks
	java_client install
	local target=$work/java/sdk/java/client/target
	local jars=("$target"/kvonce-client-*.jar)
	KVONCE_TEST_JAVA_CLASSPATH=${jars[0]}:$target/test-classes:$(cat "$target/classpath")
	export KVONCE_TEST_JAVA_CLASSPATH
}

# One run has all languages, so that they wait at the same time.
outbox_relays() {
	cd "$sql_tests"
	use_sdks
	CGO_ENABLED=1 full_run -count=1 -race -tags libsqlite3 -skip ^TestCitus ./relays
}

# Citus has no package that CI could install.
on_citus() {
	[ -n "${KVONCE_TEST_CITUS:-}" ] || skip "KVONCE_TEST_CITUS names no installation"
	use_sdks
	full_run -count=1 -run ^TestCitus ./sdk/conformance
	cd "$sql_tests"
	full_run -count=1 -p 1 -run ^TestCitus . ./relays
}

# The other steps use MariaDB for the MySQL dialect.
on_mysql() {
	use_sdks
	export KVONCE_TEST_MYSQL_SERVER=mysql
	full_run -count=1 -run '^TestSQL(Inbox|Outbox)$/^(python|java)$' ./sdk/conformance
	cd examples
	full_run -count=1 -run '^TestSQLMountings$/standard/mysql' ./routers
	cd "../$sql_tests"
	export CGO_ENABLED=1
	local flags=(-count=1 -race -tags libsqlite3)
	full_run "${flags[@]}" -parallel 4 -skip '^TestCitus|/^(postgres|sqlite)$' .
	full_run "${flags[@]}" -run '/^mysql$' ./endpoints
	full_run "${flags[@]}" -run '//^mysql$' -skip ^TestCitus ./relays
	KVONCE_FULL_TESTS=1 full_run "${flags[@]}" -run '(RabbitMQ|MixedRelays)/^mysql$' -skip ^TestFailover ./transfers
}

sql_inbox_with_brokers() {
	use_scripting_sdks
	cd "$sql_tests"
	full_run -count=1 -timeout 60m -parallel 3 -skip '^TestSpring' ./brokers # .ci/spring runs those tests
}

confluent_adapter() {
	use_confluent
	.ci/confluent/check-types "$KVONCE_TEST_NODE_DIR"
	cd "$sql_tests"
	KVONCE_FULL_TESTS=1 full_run -count=1 -run '^TestSDKs$/kafka/confluent|^TestSDKCases$/confluent' ./brokers
	full_run -count=1 -run '^TestPrintedConsumers$/confluent' ./manual
}

printed_consumers() {
	use_scripting_sdks
	cd "$sql_tests"
	full_run -count=1 ./manual
}

# The other steps use the older version in requirements/python.txt.
newer_celery() {
	use_scripting_sdks
	install_pypi newer-celery
	local packages=("$brokers"/newer-celery/lib/python*/site-packages)
	export PYTHONPATH=${packages[0]}
	"$KVONCE_TEST_PYTHON" -c 'import celery; print(f"celery=={celery.__version__}")' | grep -xFf - "$requirements/newer-celery.txt"
	full_run -count=1 -run '^TestRecipes$/^celery$' ./sdk/conformance
	cd "$sql_tests"
	full_run -count=1 -run '^TestPrintedConsumers$/^celery' ./manual
}

peers() {
	cd tests/peers
	full_run -count=1 .
}

examples() {
	use_scripting_sdks
	cd examples
	go vet ./...
	full_run -count=1 ./...
}

# The benchmarks themselves are run manually, because they build etcd and need an idle machine.
benchmark_tests() {
	cd bench
	go_test ./...
}

gin_adapter() {
	cd client/kvgin
	go_test -count=1 ./...
}

fuzzed_packages() { packages '^func Fuzz' '*_test.go'; }

# The fuzzer scans every coverage counter after each input. "go test -fuzz" would instrument all
# dependencies too, which makes an input up to ten times as expensive.
compile_for_fuzzing() {
	local package
	for package in $(fuzzed_packages); do
		go test -c -vet=off -ldflags='-s -w' -gcflags="$module/...=-d=libfuzzer" -o "$logs/fuzz/$package/test" "$package"
	done
}

# The limit is a number of inputs, because a worker that reaches a time limit can fail the test.
# With one worker, the inputs do not depend on how the workers are scheduled.
fuzz() {
	local package target binary fuzzed=
	compile_for_fuzzing
	for package in $(fuzzed_packages); do
		binary=$logs/fuzz/$package/test
		for target in $("$binary" -test.list '^Fuzz'); do
			(cd "$package" && GODEBUG=fuzzseed=1 "$binary" -test.run '^$' -test.fuzz "^$target\$" \
				-test.parallel 1 -test.fuzztime 5000x -test.fuzzminimizetime 10x -test.fuzzcachedir "$logs/corpus")
			fuzzed=yes
		done
	done
	[ -n "$fuzzed" ] || { echo "no test ran"; return 1; }
}

# concurrent_packages lists the packages of the programs and libraries in which the code or the
# tests use goroutines, channels or synchronization.
concurrent_packages() {
	go list -deps ./cmd/... ./client/... ./kvoncetest ./broker/kv... | sed -n "s,^$module/,./,p" | sort |
		comm -12 - <(packages '^\s*go [a-z]|\.Go\(|make\(chan |\.AfterFunc\(|"sync(/atomic)?"' '*.go' ':!*.pb.go')
}

# The pebblegozstd tag keeps Pebble on the Go zstd of the releases, although the detector needs cgo.
# jepsen/jepsen_test.go builds a node with the same flags, which reuses the compiled packages.
race_flags=(-race -tags 'faults,pebblegozstd')

# with_race_detector PACKAGES...
with_race_detector() {
	CGO_ENABLED=1 go list -export -test -deps "${race_flags[@]}" "$@" >/dev/null # so that compilers starve no test
	CGO_ENABLED=1 full_run -exec "$PWD/.ci/race-test" "${race_flags[@]}" "$@"
}

# These are the concurrent packages that a write passes through.
race_core() {
	with_race_detector ./client{,/internal/engine,/internal/nodetest} ./transport ./internal/server/service ./internal/replica{,/fairqueue,/raftguard}
}

race() {
	local all
	mapfile -t all < <(concurrent_packages)
	# The node's tests take longest and wait much of the time, so they start first.
	with_race_detector ./internal/server/node "${all[@]}"
	# Slow tests may skip in this step, so check that .ci/race-test has enabled those of whole nodes.
	grep -q -- '--- PASS: TestCertificatesAreRenewedUnderLoad' "$log"
}

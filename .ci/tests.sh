# shellcheck shell=bash
# The test steps of .ci/run.

export KVONCE_TEST_BROKERS=$brokers
module=$(go list -m)

# The quick run lists the tests that it skipped or shortened, as lines of "NAME DIRECTORY". The file
# has a new path each time, because Go would otherwise use cached results, which list nothing.
quick_tests() {
	local status=0
	KVONCE_SLOW_LIST=$logs/slow-list go test ./... || status=1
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
	go test ./...
}

# full_run ARGUMENTS... runs go test with slow tests enabled, and shows details only of failures.
# It sets $log to the file with the complete output.
full_run() {
	log=$(mktemp -p "$logs")
	if ! KVONCE_SLOW_TESTS=1 go test -v -vet=off -timeout 30m "$@" >"$log" 2>&1; then
		failures "$log"
		return 1
	fi
	keep_results "$log"
	grep -E '^ok' "$log"
}

# show_skips shows the tests of the last full_run that this machine cannot run, with the reasons.
show_skips() { grep -B 1 -E -- '--- SKIP' "$log" || true; }

# passed TESTS... fails unless the last full_run passed each of them.
passed() {
	local test
	for test; do
		grep -qF -- "--- PASS: $test (" "$log" || { echo "$test must run in CI"; return 1; }
	done
}

# none_skipped PATTERN fails if the last full_run skipped a test whose name starts with PATTERN.
none_skipped() {
	if grep -- "--- SKIP: $1" "$log"; then
		echo "these tests must not be skipped in CI"
		return 1
	fi
}

# only_full_tests_skipped fails if the last full_run skipped a test for another reason than that
# KVONCE_FULL_TESTS is not set.
only_full_tests_skipped() {
	awk '$1 == "===" { test = $3 }
		/: it runs when KVONCE_FULL_TESTS is set$/ { full_only[test] }
		$1 == "---" && $2 == "SKIP:" && !($3 in full_only) { print $3, "must not be skipped in CI"; failed = 1 }
		END { exit failed }' "$log"
}

# The next three functions report whether this machine has what some tests need. They do not rely
# on the tests' own checks, so that a test that skips by mistake fails CI.
can_mount_tmpfs() { unshare --mount mount -t tmpfs probe "$logs" 2>/dev/null; }

can_mount_fuse() { [ "$EUID" = 0 ] && unshare --mount sh -c ': <>/dev/fuse' 2>/dev/null; }

can_create_networks() {
	[ "$EUID" = 0 ] && unshare --mount --net sh -ec 'ip link add type bridge; nft add table inet probe
		tc qdisc add dev lo root tbf rate 1mbit burst 32kb latency 1s' 2>/dev/null
}

# Runs the tests that the quick run skipped or shortened, except in packages with their own step.
slow_tests() {
	local tests names directories
	[ -s "$work/slow-list" ] || quick_tests
	tests=$(grep -vE '^TestScenarios | \./(broker/.*|sdk/.*|jepsen/sim|internal/testkit/released.*)$' "$work/slow-list")
	names=$(cut -d ' ' -f 1 <<<"$tests" | sort -u | paste -s -d '|')
	mapfile -t directories < <(cut -d ' ' -f 2 <<<"$tests" | sort -u)
	full_run -p 3 -run "^($names)\$" "${directories[@]}"
	show_skips
	passed TestNginxExample TestHAProxyExample TestPackageUpgradeKeepsEditsWithoutAQuestion
	passed TestAlertRulesFireWhenExpected TestDocumentedErasure TestDocumentedSQLErasure
	passed TestVolumeRemedies/not_mounted
	if can_mount_tmpfs; then passed TestVolumeRemedies/no_inodes; fi
	if [ "$EUID" = 0 ] && can_mount_tmpfs; then passed TestUnmountedBackupVolumeIsNotReplacedByALocalDirectory; fi
	if can_mount_fuse; then
		passed TestHungDependencyDoesNotBlockTheNode/backup_directory{,_that_is_unmounted_by_force}
	fi
}

in_guest() {
	[ "$EUID $(uname -m)" = "0 x86_64" ] || skip "building the guest needs root on x86-64"
	install_guest
	KVONCE_TEST_GUEST=$brokers/guest full_run -count=1 -timeout 90m -run '^TestHostsInAGuest$' ./cmd/kvnode
	passed TestHostsInAGuest
	cat "$log"
}

# These tests skip without the Git history, which CI must have.
compatibility() {
	full_run ./internal/testkit/released/...
	none_skipped Test
}

scenarios() {
	KVONCE_EXTENDED_TESTS=$extended full_run -parallel 3 -run '^TestScenarios$' ./jepsen # they wait most of the time
	if [ -n "$extended" ]; then passed TestScenarios/fleet; fi
	show_skips
	passed TestScenarios/{upgrade,backup} # They need the Git history.
	passed TestScenarios/abuse # its nodes run with the race detector
	if can_mount_fuse && can_create_networks; then none_skipped TestScenarios; fi
}

# Virtual time lets this step share the machine with any other. Each test has its own watchdog.
simulation() {
	full_run -count=1 -timeout 0 ./jepsen/sim
	only_full_tests_skipped
	passed TestSeeds/{1,20}
}

archive_sweep() {
	KVONCE_EXTENDED_TESTS=1 full_run -count=1 -timeout 60m -run '^TestFaultSweep$' ./internal/replica/archive
	none_skipped ''
	passed TestFaultSweep/{clean/io-error,restart/truncated-manifest,recover/power-cut,unseal}
}

adapters() {
	full_run -skip '^TestStarter$' ./broker/... # .ci/spring runs that test
	only_full_tests_skipped
	local all=(broker/kv*)
	if [ "$(grep -c -- '^--- PASS: TestConformance (' "$log")" != "${#all[@]}" ]; then
		echo "every adapter must pass TestConformance"
		return 1
	fi
	passed TestMixedRun
}

one_broker() {
	full_run -run '^TestConformance$' ./broker/kvrabbitmq
	only_full_tests_skipped
	passed TestConformance
}

sql_tests=tests/sql

# The quick run has the SQLite cases on the pure-Go driver, and cgo selects mattn/go-sqlite3 here. With
# the race detector, this build shares most packages with that of the race step.
sql_inbox() {
	cd "$sql_tests"
	CGO_ENABLED=1 full_run -count=1 -parallel 4 -race -tags libsqlite3 -skip ^TestCitus -bench . -benchtime 1x . \
		-args -keys 1000 -messages 50 -rounds 1 -backlog 1000 -outage 100ms
	none_skipped ''
	passed Test{ConnectionCutAtCommit,JoinAgreesWithThePool}/{postgres,mysql,sqlite} TestJoinAgreesWithThePgxPool/postgres
}

sql_endpoints() {
	cd "$sql_tests"
	CGO_ENABLED=1 full_run -count=1 -parallel 4 -race -tags libsqlite3 -bench . -benchtime 1x ./endpoints \
		-args -rounds 1 -round-time 30ms
	none_skipped ''
	passed Test{Ledger,LedgerThroughJoin,CutOver}/{postgres,mysql,sqlite} TestLedgerThroughJoin/pgx
	cd ../../examples # whose own step has no race detector
	CGO_ENABLED=1 full_run -count=1 -race -run '^TestSQLMountingsThroughJoin$/^standard$' ./routers
	passed TestSQLMountingsThroughJoin/standard/{postgres,mysql,sqlite,pgx}
}

outbox_transfers() {
	cd "$sql_tests"
	use_sdks
	CGO_ENABLED=1 full_run -count=1 -parallel 2 -race -tags libsqlite3 -skip ^TestFailover ./transfers
	only_full_tests_skipped
	passed TestTransfersThroughRabbitMQ/pgbouncer
	[ -z "${KVONCE_FULL_TESTS:-}" ] ||
		passed TestTransfersThroughRabbitMQ/{postgres,mysql,sqlite} TestTransfersWithMixedRelays/{postgres,mysql}
}

broker_failover() {
	use_confluent
	KVONCE_TEST_SPRING_JARS=$(mktemp -d -p "$logs")
	export KVONCE_TEST_SPRING_JARS
	.ci/spring install "$KVONCE_TEST_SPRING_JARS"
	cd "$sql_tests"
	KVONCE_FULL_TESTS=1 full_run -count=1 -timeout 60m -run ^TestFailover ./transfers
	none_skipped ''
	passed TestFailoverOf{Kafka,RabbitMQ,PausingRabbitMQ}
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
	none_skipped ''
	passed TestPagesEndAtAnyOrderKey/{{go,python,java}/{postgres,mysql,sqlite},typescript/postgres}
}

# Citus has no package that CI could install.
on_citus() {
	[ -n "${KVONCE_TEST_CITUS:-}" ] || skip "KVONCE_TEST_CITUS names no installation"
	use_sdks
	full_run -count=1 -run ^TestCitus ./sdk/conformance
	none_skipped ''
	cd "$sql_tests"
	full_run -count=1 -p 1 -run ^TestCitus . ./relays
	none_skipped ''
}

# The other steps use MariaDB for the MySQL dialect.
on_mysql() {
	use_sdks
	export KVONCE_TEST_MYSQL_SERVER=mysql
	full_run -count=1 -run '^TestSQL(Inbox|Outbox)$/^(python|java)$' ./sdk/conformance
	none_skipped ''
	passed TestSQLInbox/{python,java/mysql} TestSQLOutbox/python
	cd examples
	full_run -count=1 -run '^TestSQLMountings$/standard/mysql' ./routers
	passed TestSQLMountings/standard/mysql
	cd "../$sql_tests"
	export CGO_ENABLED=1
	local flags=(-count=1 -race -tags libsqlite3)
	full_run "${flags[@]}" -parallel 4 -skip '^TestCitus|/^(postgres|sqlite)$' .
	none_skipped ''
	passed TestConnectionCutAtCommit/mysql
	full_run "${flags[@]}" -run '/^mysql$' ./endpoints
	passed Test{Ledger,LedgerThroughJoin,CutOver}/mysql
	full_run "${flags[@]}" -run '//^mysql$' ./relays
	passed TestPagesEndAtAnyOrderKey/{go,python,java}/mysql
	KVONCE_FULL_TESTS=1 full_run "${flags[@]}" -run '(RabbitMQ|MixedRelays)/^mysql$' ./transfers
	passed TestTransfers{ThroughRabbitMQ,WithMixedRelays}/mysql
}

sql_inbox_with_brokers() {
	use_scripting_sdks
	cd "$sql_tests"
	full_run -count=1 -timeout 60m -parallel 3 -skip '^TestSpring' ./brokers # .ci/spring runs those tests
	only_full_tests_skipped
	passed TestConformance/{kafka,rabbitmq,kafka-batches} TestSDKs/kafka/{python/cluster,typescript/sql} TestSDKCases/{python,typescript}
	[ -z "${KVONCE_FULL_TESTS:-}" ] ||
		passed TestSDKs/{kafka,rabbitmq}/{python,typescript}/{sql,cluster,mixed-{sql,cluster,external}}
}

confluent_adapter() {
	use_confluent
	.ci/confluent/check-types "$KVONCE_TEST_NODE_DIR"
	cd "$sql_tests"
	KVONCE_FULL_TESTS=1 full_run -count=1 -run '^TestSDKs$/kafka/confluent|^TestSDKCases$/confluent' ./brokers
	none_skipped ''
	passed TestSDKCases/confluent TestSDKs/kafka/confluent/{sql,cluster,mixed-{sql,cluster,external}}
	full_run -count=1 -run '^TestPrintedConsumers$/confluent' ./manual
	passed TestPrintedConsumers/confluent-node-sql
}

printed_consumers() {
	use_scripting_sdks
	cd "$sql_tests"
	full_run -count=1 ./manual
	none_skipped ''
	passed TestPrintedConsumers
}

# The other steps use the older version in requirements/python.txt.
newer_celery() {
	use_scripting_sdks
	install_pypi newer-celery
	local packages=("$brokers"/newer-celery/lib/python*/site-packages)
	export PYTHONPATH=${packages[0]}
	"$KVONCE_TEST_PYTHON" -c 'import celery; print(f"celery=={celery.__version__}")' | grep -xFf - "$requirements/newer-celery.txt"
	full_run -count=1 -run '^TestRecipes$/^celery$' ./sdk/conformance
	passed TestRecipes/celery
	cd "$sql_tests"
	full_run -count=1 -run '^TestPrintedConsumers$/^celery' ./manual
	none_skipped ''
	passed TestPrintedConsumers/celery-{sql,rabbitmq,redis,routed}
}

peers() {
	cd tests/peers
	full_run -count=1 .
	none_skipped ''
	passed Test{Valkeyrie,Vault} TestValkeyrie/{stable/TTL,kills/Atomic} TestVault/kills/HA
}

examples() {
	use_scripting_sdks
	cd examples
	go vet ./...
	full_run -count=1 ./...
	none_skipped Test
}

# The benchmarks themselves are run manually, because they build etcd and need an idle machine.
benchmark_tests() { go -C bench test ./...; }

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
	local package target binary
	compile_for_fuzzing
	for package in $(fuzzed_packages); do
		binary=$logs/fuzz/$package/test
		for target in $("$binary" -test.list '^Fuzz'); do
			(cd "$package" && GODEBUG=fuzzseed=1 "$binary" -test.run '^$' -test.fuzz "^$target\$" \
				-test.parallel 1 -test.fuzztime 5000x -test.fuzzminimizetime 10x -test.fuzzcachedir "$logs/corpus")
		done
	done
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
	with_race_detector ./client ./transport ./internal/server/service ./internal/replica{,/fairqueue,/raftguard}
}

race() {
	local all
	mapfile -t all < <(concurrent_packages)
	# The node's tests take longest and wait much of the time, so they start first.
	with_race_detector ./internal/server/node "${all[@]}"
	passed TestCertificatesAreRenewedUnderLoad # shows that the slow tests of whole nodes ran
}

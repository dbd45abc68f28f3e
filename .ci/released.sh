# shellcheck shell=bash
# The steps of .ci/run that check the last release's examples and manual against this tree.
#
# They use two directories. $release is the whole release. $upgraded is this tree with the release's
# pages and programs in place of its own, as after a user's upgrade.

spring_tests=sdk/java/spring-boot-starter/src/test/java/io/kvonce/spring

# The pages, the programs that they quote, and the files that run those programs.
released_files=('*.md' examples kvoncetest/manual_test.go internal/testkit/doctest
	tests/sql/{manual,readme_test.go,brokers/migration_guide_test.go}
	sdk/{conformance/testdata,python/tests,typescript/test,java/spring-boot-testing}
	"$spring_tests"/{ExampleTest,InboxRecipes,InboxRecipesTest}.java)

# last_release prints the commit that released.Latest names.
last_release() {
	local file=internal/testkit/released/released.go constant
	constant=$(sed -n 's/^const Latest = //p' "$file")
	grep -E "^\s$constant +=" "$file" | grep -oE '[0-9a-f]{40}'
}

# prepare_upgrade fills both directories, and changes to $upgraded.
prepare_upgrade() {
	local commit
	commit=$(last_release)
	release=$logs/$KVONCE_CI_STEP/release
	upgraded=$logs/$KVONCE_CI_STEP/upgraded
	mkdir -p "$release"
	git archive "$commit" | tar -x -C "$release"
	git init --quiet "$upgraded"
	archive_source "${released_files[@]/#/:!}" | tar -x -C "$upgraded"
	git archive "$commit" "${released_files[@]}" | tar -x -C "$upgraded"
	cd "$upgraded"
	apply_upgrade_steps
	raise_dependencies
	unset KVONCE_TEST_RESULTS # The table of rules cites the current tests.
}

apply_upgrade_steps() {
	local patch
	for patch in "$ci"/upgrade-steps/*.patch; do
		[ -e "$patch" ] || continue # The pattern matched nothing.
		git apply "$patch" || { echo "$patch does not apply to the last release; correct or delete it"; return 1; }
	done
}

raise_dependencies() {
	local version
	version=$(sed -n 's/^const version = "\(.*\)"/\1/p' internal/cli/version.go)
	sed -i "/<artifactId>kvonce-\(parent\|spring-boot-starter\)</{n;s,<version>.*<,<version>$version<,}" \
		examples/spring/pom.xml sdk/java/spring-boot-testing/pom.xml
	go -C examples mod tidy
}

# released_test PACKAGE PATTERN runs some of the release's own tests, because only they know its pages
# and markers. They run in $upgraded, so they read the patched programs, and build the current code.
released_test() {
	cd "$release/$1"
	mkdir -p "$upgraded/$1"
	full_run -count=1 -exec "env -C '$upgraded/$1'" -run "$2" .
}

compile_go_programs() {
	go -C examples vet ./...
	go vet ./kvoncetest
	go -C "$sql_tests" vet . ./brokers
	released_test internal/testkit/lint '^TestDocExamplesCompile$'
}

run_go_programs() {
	full_run -count=1 -run '^TestIncrementSurvivesALeaderCrash$' ./kvoncetest
	cd "$sql_tests"
	full_run -count=1 -run '^TestReadmeSample' .
}

run_commands() {
	released_test cmd/kvclient '^TestDocumentedCommands$'
	# The second test runs examples/python.
	released_test internal/server/httpapi '^Test(DocumentedRegisteredClient|G1RetriedKeyedWriteTakesEffectOnce)$'
}

# The proxy in 0.11.0's test of its guide takes every sequenced write for a session's, and hides its
# outcome. The guide's history is written without a session, but those writes are now sequenced too.
spare_plain_writes() {
	sed -i 's#|| !operation.Match(body) {#|| !operation.Match(body) || bytes.Contains(body, []byte("history/")) {#' \
		"$release/sdk/conformance/guides_test.go"
}

run_sdk_programs() {
	use_sdks
	spare_plain_writes
	released_test sdk/conformance '^Test(Guides|Recipes|TestingHelpers|SQLDrivers)$'
	released_test sdk/conformance '^TestSQLInbox$/^(python|typescript)$|^TestSQLOutbox$/^relay|^TestCommonJS$/^nestjs$'
}

run_consumers() {
	use_scripting_sdks
	released_test tests/sql/manual '^TestPrintedConsumers$'
}

run_spring_programs() {
	.ci/spring -Dtest=ExampleTest#exampleRuns,InboxRecipesTest
	.ci/spring testing
}

released_go() {
	prepare_upgrade
	compile_go_programs
}

released_examples() {
	prepare_upgrade
	unset KVONCE_FULL_TESTS # The larger sizes run no further program.
	check compile_go_programs
	check examples
	check run_go_programs
	check run_commands
	check run_sdk_programs
	check run_consumers
	check run_spring_programs
	checks_passed
}

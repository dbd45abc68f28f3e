# shellcheck shell=bash
# The steps of .ci/run that only need CPU time, and therefore cannot fail on a busy machine.

unchanged() {
	git diff --exit-code
	[ -z "$(git status --porcelain)" ] || { git status --porcelain; return 1; }
}

generated() {
	go mod tidy
	go -C examples mod tidy
	go -C bench mod tidy
	go -C client/kvgin mod tidy
	go -C "$sql_tests" mod tidy
	go -C tests/peers mod tidy
	go generate ./...
	local unformatted
	unformatted=$(gofmt -l .)
	[ -z "$unformatted" ] || { echo "not gofmt-clean: $unformatted"; return 1; }
	unchanged
}

# Other packages are the same with and without the tag.
lint_with_faults() {
	local tagged
	mapfile -t tagged < <(packages '^//go:build.*faults' '*.go')
	go vet -tags faults "${tagged[@]}"
	go tool staticcheck -tags faults "${tagged[@]}"
}

# lint_module DIRECTORY uses the main module's staticcheck.
lint_module() {
	local staticcheck
	staticcheck=$(go tool -n staticcheck)
	cd "$1"
	go vet ./...
	"$staticcheck" ./...
}

# vet_for SYSTEM ARCHITECTURE includes the package of the SQL tests that the quick run builds.
vet_for() {
	GOOS=$1 GOARCH=$2 go vet ./...
	GOOS=$1 GOARCH=$2 go -C "$sql_tests" vet .
}

lint_with_npx() { npx --yes --prefer-offline --cache "$brokers/npx" "$1" lint "$2"; }

openapi() { REDOCLY_TELEMETRY=off lint_with_npx @redocly/cli@2.83.0 internal/server/httpapi/openapi.json; }

dockerfile() { lint_with_npx dockerfile-utils@0.16.3 deploy/Dockerfile; }

# Any finding fails the step.
vulnerabilities() {
	local out
	if out=$(go tool govulncheck ./... 2>&1 && go tool govulncheck -C client/kvgin ./... 2>&1); then
		echo "$out"
		return
	fi
	echo "$out"
	grep -qE 'fetching vulnerabilities|vuln\.go\.dev|no such host|connection refused|dial tcp' <<<"$out" || return 1
	if grep -q '^Vulnerability #' <<<"$out"; then return 1; fi
	skip "its database is unreachable"
}

# Shortcuts for the commands in CONTRIBUTING.md and .ci/README.md.
.PHONY: test test-slow test-sdk lint generate run

export CGO_ENABLED ?= 0

test:
	go test ./...

test-slow:
	KVONCE_SLOW_TESTS=1 go test -timeout 30m ./...

test-sdk:
	.ci/sdk

lint:
	gofmt -l . | grep . && exit 1 || true
	go vet ./...
	go tool staticcheck ./...

generate:
	go generate ./...

run:
	go run ./cmd/kvnode local

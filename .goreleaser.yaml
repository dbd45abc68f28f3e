# Release artifacts: Linux and macOS archives, deb and rpm packages, and checksums.
version: 2
project_name: kvonce

# Published packages take their version from the tag, so it must match that of the programs.
before:
  hooks:
    - sh -c '{{ .IsSnapshot }} || go run ./cmd/kvclient version | grep -Fx "kvclient {{ .Version }}"'

builds:
  - &program
    id: kvnode
    main: ./cmd/kvnode
    binary: kvnode
    env: [CGO_ENABLED=0]
    flags: [-trimpath]
    ldflags: [-s -w]
    mod_timestamp: "{{ .CommitTimestamp }}"
    goos: [linux, darwin]
    goarch: [amd64, arm64]
  - <<: *program
    id: kvclient
    main: ./cmd/kvclient
    binary: kvclient

# The commit time precedes the hash so that package managers sort snapshots by age. In deb and rpm,
# "-dev" becomes "~dev", which sorts after the last release and before the next.
snapshot:
  version_template: "0.12.0-dev.{{ .CommitTimestamp }}.g{{ .ShortCommit }}"

archives:
  - files: [LICENSE, README.md, CHANGELOG.md, deploy/kvonce.service,
      deploy/kvnode.yaml, deploy/kvnode.env, deploy/kvonce-verify.service, deploy/kvonce-verify.timer, deploy/verify.env]

nfpms:
  - formats: [deb, rpm]
    bindir: /usr/bin
    maintainer: The kvonce authors <https://github.com/kvonce/kvonce/issues>
    homepage: https://github.com/kvonce/kvonce
    license: Apache-2.0
    section: database
    description: |
      Raft key-value store with exactly-once writes
      kvonce deduplicates retries from registered clients and HTTP requests with an
      Idempotency-Key, across nodes and leader changes. This package contains the
      server (kvnode), the command-line client (kvclient) and systemd units.
    dependencies: [systemd]
    recommends: [ca-certificates] # to verify an S3 endpoint
    contents:
      - {src: LICENSE, dst: /usr/share/doc/kvonce/copyright, packager: deb}
      - {src: LICENSE, dst: /usr/share/licenses/kvonce/LICENSE, type: license, packager: rpm}
      - {src: deploy/package/tmpfiles.conf, dst: /usr/lib/tmpfiles.d/kvonce.conf}
      - {src: deploy/kvonce.service, dst: /usr/lib/systemd/system/kvonce.service}
      - {src: deploy/kvonce-verify.service, dst: /usr/lib/systemd/system/kvonce-verify.service}
      - {src: deploy/kvonce-verify.timer, dst: /usr/lib/systemd/system/kvonce-verify.timer}
      - {src: deploy/package/sysusers.conf, dst: /usr/lib/sysusers.d/kvonce.conf}
      - {src: deploy/package/completion.bash, dst: /usr/share/bash-completion/completions/kvclient}
      # dpkg stops to ask about an edited conffile whose packaged version has changed, so on Debian
      # postinstall.sh creates the configuration from these examples. RPM never asks.
      - {src: deploy/kvnode.yaml, dst: /usr/share/kvonce/kvnode.yaml}
      - {src: deploy/kvnode.env, dst: /usr/share/kvonce/kvnode.env}
      - {src: deploy/verify.env, dst: /usr/share/kvonce/verify.env}
      - {dst: /etc/kvonce, type: dir, packager: deb}
      - {src: deploy/kvnode.yaml, dst: /etc/kvonce/kvnode.yaml, type: config|noreplace, packager: rpm}
      - {src: deploy/kvnode.env, dst: /etc/kvonce/kvnode.env, type: config|noreplace, packager: rpm, file_info: {mode: 0600}}
      - {src: deploy/verify.env, dst: /etc/kvonce/verify.env, type: config|noreplace, packager: rpm, file_info: {mode: 0600}}
    scripts:
      postinstall: deploy/package/postinstall.sh
      preremove: deploy/package/preremove.sh
      postremove: deploy/package/postremove.sh

release:
  github: {owner: kvonce, name: kvonce}

# The files of a release: archives for Linux and macOS, packages for Debian and Red Hat, and their checksums.
version: 2
project_name: kvonce

builds:
  - &program
    id: kvnode
    main: ./cmd/kvnode
    binary: kvnode
    env: [CGO_ENABLED=0]
    flags: [-trimpath, -buildvcs=true]
    ldflags: [-s -w] # Go notes the version
    mod_timestamp: "{{ .CommitTimestamp }}"
    goos: [linux, darwin]
    goarch: [amd64, arm64]
  - <<: *program
    id: kvclient
    main: ./cmd/kvclient
    binary: kvclient

# The commit time precedes the hash so that package managers sort snapshots by age. The next patch
# version makes them sort after the last release.
snapshot:
  version_template: "{{ incpatch .Version }}-snapshot.{{ .CommitTimestamp }}.g{{ .ShortCommit }}"

archives:
  - files: [LICENSE, README.md, CHANGELOG.md, deploy/kvonce.service, deploy/kvnode.yaml]

nfpms:
  - formats: [deb, rpm]
    bindir: /usr/bin
    maintainer: The kvonce authors <kvonce@localhost>
    homepage: https://github.com/kvonce/kvonce
    license: Apache-2.0
    section: database
    description: |
      Replicated key-value server in which every retry is safe
      Writes that timed out can be sent again, to any node, and take effect once.
    dependencies: [systemd]
    contents:
      - {src: LICENSE, dst: /usr/share/doc/kvonce/copyright, packager: deb}
      - {src: LICENSE, dst: /usr/share/licenses/kvonce/LICENSE, type: license, packager: rpm}
      - {src: deploy/package/tmpfiles.conf, dst: /usr/lib/tmpfiles.d/kvonce.conf}
      - {src: deploy/kvonce.service, dst: /usr/lib/systemd/system/kvonce.service}
      - {src: deploy/package/sysusers.conf, dst: /usr/lib/sysusers.d/kvonce.conf}
      - {src: deploy/package/completion.bash, dst: /usr/share/bash-completion/completions/kvclient}
      - {src: deploy/kvnode.yaml, dst: /etc/kvonce/kvnode.yaml, type: config|noreplace}
    scripts:
      postinstall: deploy/package/installed.sh
      preremove: deploy/package/removing.sh

release:
  github: {owner: kvonce, name: kvonce}

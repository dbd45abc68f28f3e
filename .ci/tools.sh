# shellcheck shell=bash
# Installs the programs that .ci/run needs.

tools() {
	local tool missing=
	for tool in protoc strace ip nft nats-server pg_ctl systemd-analyze chromium nginx sqlite3 jq shellcheck; do
		command -v "$tool" /usr/lib/postgresql/*/bin/"$tool" >/dev/null || missing=1
	done
	if [ -n "$missing" ]; then
		apt-get update -qq
		apt-get install -y -qq protobuf-compiler strace iproute2 nftables nats-server postgresql systemd chromium \
			nginx-light sqlite3 jq shellcheck >/dev/null
	fi
	# This MariaDB package has only the server's program, so no system service starts.
	if [ ! -x /usr/sbin/mariadbd ] || [ ! -e /usr/include/sqlite3.h ]; then
		apt-get update -qq
		apt-get install -y -qq --no-install-recommends mariadb-server-core libsqlite3-dev >/dev/null
	fi
	[ -x /usr/sbin/pgbouncer ] || install_pgbouncer
	command -v haproxy >/dev/null || install_haproxy
	command -v promtool >/dev/null || install_promtool
	command -v npx >/dev/null || { apt-get update -qq && apt-get install -y -qq npm >/dev/null; }
	if ! command -v javac >/dev/null || ! command -v mvn >/dev/null; then
		apt-get update -qq
		apt-get install -y -qq --no-install-recommends default-jdk-headless maven >/dev/null
	fi
	install_kafka
	install_rabbitmq
	if [ -n "${KVONCE_FULL_TESTS:-}" ] || is_named mysql; then install_mysql; fi
	install_servicebus_sdks
	install_pypi moto
	install_bullmq
	install_smq_sdks
	install_pypi ruff
	install_pypi import-linter
	install_pypi python
	go version
}

# Only the step that boots the guest installs it, because it takes minutes and 2 GB.
install_guest() {
	if ! type debootstrap qemu-system-x86_64 mke2fs ssh >/dev/null 2>&1; then
		apt-get update -qq
		apt-get install -y -qq --no-install-recommends debootstrap debian-archive-keyring qemu-system-x86 e2fsprogs \
			openssh-client >/dev/null
	fi
	mkdir -p "$brokers/guest"
	build_once "$brokers/guest" "$(cat .ci/guest-image)" .ci/guest-image "$brokers/guest"
}

install_servicebus_sdks() {
	install_pypi servicebus
	install_once servicebus-node "$(cat .ci/servicebus/package-lock.json)" install_npm servicebus-node servicebus
}

# The lock file also has the SQS client of the Lambda recipe.
install_bullmq() {
	install_conda valkey valkey-server=9.1.0
	install_once bullmq "$(cat .ci/bullmq/package-lock.json)" install_npm bullmq bullmq
}

# Installing the whole package would start a Prometheus server.
install_promtool() {
	apt-get update -qq
	(cd "$logs" && apt-get download -qq prometheus && dpkg -x prometheus_*.deb prometheus)
	install "$logs/prometheus/usr/bin/promtool" /usr/local/bin
}

# Installing the whole package would start a service, so this installs only its libraries and program.
install_haproxy() {
	apt-get update -qq
	(cd "$logs" && apt-get download -qq haproxy && dpkg -x haproxy_*.deb haproxy)
	apt-get satisfy -y -qq --no-install-recommends "$(dpkg-deb -f "$logs"/haproxy_*.deb Depends)" >/dev/null
	install "$logs/haproxy/usr/sbin/haproxy" /usr/local/bin
}

install_pgbouncer() {
	apt-get update -qq
	apt-get install -y -qq --no-install-recommends pgbouncer >/dev/null
}

smq_scripts=broker/kvsmq/testdata/sdks

# The Node.js packages are inside the virtual environment, so that both are replaced together.
install_smq_sdks() {
	install_once smq "$(cat "$brokers/cpython/installed" "$requirements/smq.txt" "$smq_scripts/package-lock.json")" create_smq_sdks
}

create_smq_sdks() {
	create_venv smq && cp "$smq_scripts"/package{,-lock}.json "$brokers/smq" &&
		npm ci --prefer-offline --ignore-scripts --no-audit --no-fund --prefix "$brokers/smq"
}

lint_smq_script() { NODE_PATH=$brokers/smq/node_modules "$brokers/smq/node_modules/.bin/eslint" --max-warnings 0 "$smq_scripts"; }

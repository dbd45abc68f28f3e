# shellcheck shell=bash
# Functions that the scripts in this directory share.

brokers=${KVONCE_TEST_BROKERS:-$HOME/.cache/kvonce-brokers}

ci=$PWD/.ci
requirements=$ci/requirements
kafka_pom=$ci/kafka/pom.xml

. "$ci/skips.sh"

# install_once NAME CONTENTS COMMAND... runs a command that installs $brokers/NAME, unless that
# directory already has these contents. It first removes any other or incomplete installation.
install_once() {
	local prefix=$brokers/$1 contents=$2
	[ "$(cat "$prefix/installed" 2>/dev/null)" != "$contents" ] || return 0
	if [ -e "$prefix/conda-meta" ] || [ -e "$prefix/pyvenv.cfg" ] || [ -e "$prefix/kafka-jars" ] ||
		[ -e "$prefix/package-lock.json" ]; then
		rm -rf "$prefix"
	elif [ -n "$(ls -A "$prefix" 2>/dev/null)" ]; then
		echo "$prefix was not installed by this script; remove it, or set KVONCE_TEST_BROKERS" >&2
		return 1
	fi
	"${@:3}" && echo "$contents" >"$prefix/installed"
}

# install_conda NAME PACKAGES... installs programs from conda-forge.
install_conda() { install_once "$1" "${*:2}" micromamba create -y -q -p "$brokers/$1" -c conda-forge "${@:2}"; }

# 3.11 is the oldest version that the Python SDK supports, and not every distribution has it.
interpreter=python=3.11.17
install_cpython() { install_conda cpython "$interpreter"; }

# install_pypi NAME installs the packages in .ci/requirements/NAME.txt into a virtual environment.
install_pypi() {
	install_cpython
	install_once "$1" "$interpreter $(grep '^[^#]' "$requirements/$1.txt")" create_venv "$1"
}

# The requirements list every dependency, so that a new release on PyPI cannot break CI.
create_venv() {
	local pip=("$brokers/$1/bin/python" -m pip --disable-pip-version-check)
	"$brokers/cpython/bin/python" -m venv "$brokers/$1" &&
		"${pip[@]}" install --quiet --no-deps --only-binary :all: --requirement "$requirements/$1.txt" &&
		"${pip[@]}" check
}

# Debian's version has no default delivery limit.
install_rabbitmq() { install_conda rabbitmq rabbitmq-server=4.2.5; }

# Debian has only MariaDB.
install_mysql() { install_conda mysql mysql-server=8.4.2; }

# Apache publishes the whole broker on Maven Central. It needs Java 17 or later.
install_kafka() {
	install_once kafka "$(cat "$kafka_pom")" mvn --batch-mode --quiet --strict-checksums --file "$kafka_pom" \
		org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies \
		-DoutputDirectory="$brokers/kafka/kafka-jars"
}

# The ORMs are not in the TypeScript SDK's package.json, because an installation from Git would fetch them.
install_orms() { install_once orms "$(cat "$ci/orms/package-lock.json")" install_npm orms orms; }

# Jest and NestJS, which CommonJS projects typically use.
install_commonjs() { install_once commonjs "$(cat "$ci/commonjs/package-lock.json")" install_npm commonjs commonjs; }

# The package's own installation downloads a binary from GitHub, so its binding is compiled here.
# That needs make, a C++ compiler, Python and Node's headers.
install_confluent() {
	local library=librdkafka=2.14.1
	install_conda librdkafka "$library" &&
		install_once confluent "$library $(node --version) $(cat "$ci/confluent/package-lock.json")" build_confluent
}

build_confluent() (
	local library=$brokers/librdkafka node
	node=$(node --print 'path.resolve(process.execPath, "../..")')
	export BUILD_LIBRDKAFKA=0 CXXFLAGS="-isystem $library/include/librdkafka -w"
	export LDFLAGS="-L$library/lib -Wl,-rpath,$library/lib"
	install_npm confluent confluent && cd "$brokers/confluent" &&
		npm explore @confluentinc/kafka-javascript -- node-gyp rebuild --nodedir="$node" --jobs=2 --loglevel=error
)

# link_confluent DIRECTORY adds that package to an installation of the TypeScript SDK.
link_confluent() { install_confluent && ln -sfn "$brokers/confluent/node_modules/@confluentinc" "$1/node_modules/@confluentinc"; }

# install_npm NAME DIRECTORY installs the packages of .ci/DIRECTORY into $brokers/NAME.
install_npm() {
	local prefix=$brokers/$1
	mkdir -p "$prefix" && cp "$ci/$2"/package*.json "$prefix" &&
		(cd "$prefix" && npm ci --prefer-offline --ignore-scripts --no-audit --no-fund --loglevel=error)
}

# failures LOG shows the output of go test -v without the packages and tests that passed or were
# skipped, which would bury the cause. A panic may follow any test's line.
failures() {
	awk 'NR == FNR { if ($1 == "---" && $2 ~ /PASS|SKIP/) passed[$3]; if ($1 == "---" && $2 == "FAIL:") failed[$3]; next }
		$1 == "===" { quiet = $3 in passed && !($3 in failed); next }
		/^[^ ]/ { quiet = 0 }
		/^# / { keep = 1 } # A compiler error may precede the output of any package.
		!quiet && !($1 == "---" && $2 ~ /PASS|SKIP/) { held[lines++] = $0 }
		/^(ok|\?) +\t/ && !keep { lines = 0 }
		/^(ok|\?|FAIL) *\t/ { release() }
		END { release() }
		function release(i) { for (i = 0; i < lines; i++) print held[i]; lines = keep = 0 }' "$1" "$1"
	# The first failed assertions come again last, because node logs follow them.
	grep -E -m 3 -A 2 '^\s+Error:\s' "$1" | cut -c 1-400 || true
}

# keep_results FILES... copies the reports of a successful test run to $KVONCE_TEST_RESULTS, if that
# is set. The table of rules is checked against them.
keep_results() {
	[ -n "${KVONCE_TEST_RESULTS:-}" ] || return 0
	mkdir -p "$KVONCE_TEST_RESULTS"
	cat "$@" >"$(mktemp -p "$KVONCE_TEST_RESULTS" "${KVONCE_CI_STEP:-${0##*/}}.XXXXXX.report")"
}
[ -z "${KVONCE_TEST_RESULTS:-}" ] || KVONCE_TEST_RESULTS=$(realpath -m "$KVONCE_TEST_RESULTS") # steps change directory

# check COMMAND... runs a command in a subshell, and continues after its failure, so that one
# failure does not hide the next. The script must end with checks_passed.
check() {
	set +e # testing the subshell's status with if or || would disable -e inside it
	(set -e; "$@")
	local status=$?
	set -e
	[ "$status" = 0 ] || failed_checks+=("$1")
}
failed_checks=()

checks_passed() { [ "${#failed_checks[@]}" = 0 ] || { echo "failed: ${failed_checks[*]}"; return 1; }; }

# archive_source PATHS... writes a tar archive that depends only on the files' names, modes and contents.
archive_source() {
	git ls-files -z --cached --others --exclude-standard "$@" | tar -c --null -T - --ignore-failed-read --mtime=2020-01-01
}

# build_once DIRECTORY STAMP COMMAND... runs a command in order to fill a directory, unless that was
# done with the same stamp. Steps that need the same directory may call it at the same time.
build_once() (
	exec {lock}<"$1"
	flock "$lock"
	[ "$(cat "$1/kvonce-stamp" 2>/dev/null)" != "$2" ] || return 0
	if [ ! -e "$1/kvonce-stamp" ] && [ -n "$(ls -A "$1")" ]; then
		echo "$1 has files that this script did not create; name another directory" >&2
		return 1
	fi
	find "$1" -mindepth 1 -delete
	touch "$1/kvonce-stamp"
	"${@:3}"
	echo "$2" >"$1/kvonce-stamp"
)

# packages PATTERN FILES... lists the packages that have a matching line.
packages() { git grep -lE "$1" -- "${@:2}" | xargs -n1 dirname | sed 's,^,./,' | sort -u; }

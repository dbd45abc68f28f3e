# shellcheck shell=bash
# Functions that .ci/run and .ci/sdk share.

brokers=${KVONCE_TEST_BROKERS:-$HOME/.cache/kvonce-brokers}

# install_conda NAME PACKAGES... installs programs from conda-forge, unless it is up to date.
install_conda() {
	local prefix=$brokers/$1
	shift
	grep -qsxF "$*" "$prefix/installed" && return
	micromamba create -y -q -p "$prefix" -c conda-forge "$@"
	echo "$*" >"$prefix/installed"
}

# Debian's version has no default delivery limit.
install_rabbitmq() { install_conda rabbitmq rabbitmq-server=4.2.5; }

install_ruff() { install_conda ruff ruff=0.16.9; }

# 3.11 is the oldest version that the Python SDK supports.
install_python() {
	install_conda python python=3.11.17 httpx=0.28.1 pytest=9.1.1 mypy=2.3.0 hatchling=1.32.4 python-build=1.6.1 \
		pip=26.2.1 fastapi=0.136.3 uvicorn=0.48.0 \
		django=5.2.9 psycopg=3.3.3 psycopg2=2.9.11 pymysql=1.2.0 celery=5.6.3 gunicorn=25.3.0 gevent=26.4.0
}

# failures LOG shows the output of go test -v without the tests that passed or were skipped, which
# would bury the cause. A panic may follow any test's line.
failures() {
	awk 'NR == FNR { if ($1 == "---" && $2 ~ /PASS|SKIP/) passed[$3]; if ($1 == "---" && $2 == "FAIL:") failed[$3]; next }
		$1 == "===" { quiet = $3 in passed && !($3 in failed); next }
		/^[^ ]/ { quiet = 0 }
		!quiet && !($1 == "---" && $2 ~ /PASS|SKIP/)' "$1" "$1"
	# The first failed assertions come again last, because node logs follow them.
	grep -E -m 3 -A 2 '^\s+Error:\s' "$1" | cut -c 1-400 || true
}

# packages PATTERN FILES... lists the packages that have a matching line.
packages() { git grep -lE "$1" -- "${@:2}" | xargs -n1 dirname | sed 's,^,./,' | sort -u; }

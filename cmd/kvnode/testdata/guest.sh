#!/usr/bin/env bash
# Usage: guest.sh FUNCTION
#
# The steps of TestHostsInAGuest, which run as root on n1. That host is also the workstation.
# /mnt/check holds this script, the packages, and the manual's code blocks by marker.
# shellcheck source=/dev/null
set -euo pipefail
check=/mnt/check manual=/mnt/check/manual location=/mnt/backup/kvonce
hosts=(n1 n2 n3)
[ -d "$manual" ] || { echo "this script runs only inside the guest" >&2; exit 2; }
cd /root
[ ! -e client.env ] || . ./client.env

# on HOST SCRIPT
on() {
	local init=1
	[ "$1" = n1 ] || init=$(machinectl show --value --property Leader "$1")
	nsenter --all --target "$init" bash -ec "cd /root; $2"
}

# await COMMAND... repeats a command until it succeeds, for up to five minutes of the guest's time.
await() {
	local deadline=$((SECONDS + 300))
	until "$@"; do
		((SECONDS < deadline)) || { echo "timed out: $*" >&2; exit 1; }
		sleep 2
	done
}

# block MARKER HOST prints commands that the manual shows for n1.
block() { sed "s/n1/$2/g" "$manual/$1"; }

property() { on "$1" "systemctl show --value --property $2 kvonce"; }

# install_node HOST PACKAGE
install_node() {
	tar -C kvonce-certs -c ca.crt "$1.crt" "$1.key" | on "$1" 'tar -x'
	on "$1" "$(block backup-user "$1")
		ln -s $check/$2.deb kvonce_$2.deb
		$(block install-node "$1")
		sed -i -E '/^(id|tls-)/s/n1/$1/; /^listen/s/0\.1:/0.${1#n}:/' /etc/kvonce/kvnode.yaml
		$(block install-start "$1")"
}

# n3 starts with the current package, so that its first installation is tested too.
install_cluster() {
	PATH=$check:$PATH . "$manual/install-certificates"
	install_node n1 released
	install_node n2 released
	install_node n3 current
	on n3 'grep -qx "initial-auth: true" /etc/kvonce/kvnode.yaml'
	await . "$manual/install-token"
	await . "$manual/install-connect"
	export -p | grep KVCLIENT_ >client.env
	. "$manual/install-application"
	for host in "${hosts[@]}"; do
		on "$host" "sed -i '/^initial-cluster:/,+3d' /etc/kvonce/kvnode.yaml"
	done
	. "$manual/install-capacity"
	. "$manual/install-verify" | diff "$manual/install-result" -
}

# The containers share this mount. Its helper fails like that of a file server that is down.
enable_backup() {
	printf '#!/bin/sh\n[ ! -e /root/share-down ] && mount -t ext4 LABEL=backup /mnt/backup\n' |
		install /dev/stdin /usr/sbin/mount.share
	echo 'backup /mnt/backup share nofail,x-systemd.automount' >>/etc/fstab
	systemctl daemon-reload
	systemctl start mnt-backup.automount
	for host in "${hosts[@]}"; do
		on "$host" "$(block backup-directory "$host")
			echo 'backup-to: $location' >>/etc/kvonce/kvnode.yaml
			$(block backup-enable "$host")"
		await kvclient status
	done
}

transfer() {
	echo '{"then": [{"increment": {"key": "from", "by": -1}}, {"increment": {"key": "to"}}]}' |
		kvclient inbox process ledger "transfer-$1"
}

acknowledged() { wc -l <ledger; }

# Like a broker, this delivers each message until its acknowledgement is on disk.
send_transfers() {
	while sleep 2; do
		if transfer $(($(acknowledged) + 1)); then echo >>ledger && sync ledger; fi
	done
}

start_ledger() {
	touch ledger
	printf '%s\n' '[Service]' "ExecStart=bash $check/guest.sh send_transfers" '[Install]' WantedBy=multi-user.target \
		>/etc/systemd/system/ledger.service
	systemctl enable --now ledger
	serves_and_backs_up
}

acknowledged_over() { (($(acknowledged) > $1)); }

serves() { await acknowledged_over $(($(acknowledged) + 1)); }

# The backup also holds the request of install-verify.
backup_has() { (($(kvnode backup verify $location | grep -oP '\d+(?= messages)' || echo 0) > $1)); }

# all_nodes_report METRIC VALUE
all_nodes_report() {
	[ "$(curl -sS --cacert kvonce-certs/ca.crt https://10.0.0.{1,2,3}:4301/metrics | grep -cx "$1 $2")" = 3 ]
}

serves_and_backs_up() {
	await kvclient status
	serves
	await backup_has "$(acknowledged)"
	await all_nodes_report kvonce_continuous_backup_failing 0
}

upgrade() {
	for host in n1 n2; do
		on "$host" "sha256sum /etc/kvonce/* >sums; rm kvonce_*.deb; ln -s $check/current.deb kvonce_current.deb
			$(block upgrade-package "$host" | grep -v ^kvclient)
			sha256sum --check sums; cmp /proc/\$(systemctl show --value --property MainPID kvonce)/exe $check/kvnode"
		await kvclient status
	done
	serves_and_backs_up
}

send_sighup() {
	local before
	before=$(property n1 MainPID)
	systemctl kill --signal HUP kvonce
	serves
	[ "$(property n1 MainPID)" = "$before" ]
}

invalid_configuration() {
	on n3 'echo "no-such-option: 1" >>/etc/kvonce/kvnode.yaml; ! systemctl restart kvonce'
	serves
	[ "$(property n3 ActiveState) $(property n3 ExecMainStatus) $(property n3 NRestarts)" = "failed 2 0" ]
	on n3 'sed -i /no-such-option/d /etc/kvonce/kvnode.yaml; systemctl start kvonce'
}

stop_backup_share() { touch share-down; }

run_without_backup_share() {
	await kvclient status
	serves
	for _ in {1..10}; do [ ! -e $location ]; done # more attempts than systemd allows by default
	await all_nodes_report kvonce_continuous_backup_failing 1
	rm share-down
	serves_and_backs_up
	# Each node has its own view of the mounts, and any of them may have to write next.
	for host in "${hosts[@]}"; do
		on "$host" "nsenter --mount --target $(property "$host" MainPID) test -w $location"
	done
}

keeps_restarting() {
	[ "$(property "$1" ActiveState)" != failed ] || { echo "systemd has given up on $1" >&2; exit 1; }
	(($(property "$1" NRestarts) > 10))
}

# A running node outlasts a full disk, so the node is killed too, and then cannot start.
fill_and_free_disk() {
	if fallocate --length 10G /srv/n2/filler; then return 1; fi
	serves
	on n2 'systemctl kill --signal KILL kvonce'
	await keeps_restarting n2
	rm /srv/n2/filler
	serves_and_backs_up
}

verify_as_a_service() {
	echo "KVNODE_BACKUP_TO=$location" >>/etc/kvonce/verify.env
	systemctl start kvonce-verify.service
}

# Every node must hold each transfer once, and recognize its redelivery.
balance_ledger() {
	systemctl disable --now ledger
	local total=$(($(acknowledged) + 1)) n
	await transfer $total # It may have been in flight.
	[ "$(kvclient get from) $(kvclient get to)" = "-$total $total" ]
	for n in $(seq $total); do [[ $(transfer "$n") == *duplicate* ]]; done
	for n in 1 2 3; do
		[ "$(kvclient get to --consistency serializable --endpoints 10.0.0.$n:4101)" = $total ]
	done
}

# The guest cannot pull images, so "go" in this replacement for the base image copies the programs.
import_base_image() {
	mkdir -p golang/{bin,built}
	cp $check/{kvnode,kvclient} golang/built/
	for name in sh cp; do cp /usr/bin/busybox golang/bin/$name; done
	ldd /usr/bin/install | grep -o '/[^ ]*' |
		xargs cp -L --parents -t golang /usr/bin/install /etc/ssl/certs/ca-certificates.crt
	printf '#!/bin/sh\ncp -r /built /out\n' | install /dev/stdin golang/bin/go
	tar -C golang -c . | docker import - "$(grep -o 'golang:[^ ]*' $check/clone/deploy/Dockerfile)"
	sed -i '/^# syntax=/d' $check/clone/deploy/Dockerfile
}

compose() {
	for host in "${hosts[@]}"; do on "$host" 'systemctl stop kvonce'; done
	unset "${!KVCLIENT_@}"
	echo 127.0.0.1 localhost >/etc/hosts # A Compose host cannot resolve the name n1.
	systemctl start docker
	import_base_image
	cd $check/clone
	. "$manual/docker-build"
	. "$manual/docker-compose"
	for port in 4101 4102 4103; do
		[ "$(kvclient --endpoints 127.0.0.1:$port incr visits)" = $((port - 4100)) ]
		if kvclient --endpoints 10.0.0.1:$port --timeout 2s get visits; then return 1; fi
	done
	kvclient status
	docker run --rm --user "$(id -u kvonce)" --volume $location:/backup:ro kvonce backup verify /backup
}

show_logs() { for host in "${hosts[@]}"; do on "$host" 'journalctl --no-pager --lines 25 --unit kvonce'; done; }

for host in n2 n3; do await on $host 'systemctl --quiet is-active dbus'; done
set -x
"$@"

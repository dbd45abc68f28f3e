#!/bin/sh
# Does not restart a running node: unattended upgrades could restart all nodes at once.
set -e

# create_from_example NAME MODE keeps any existing file, and a link whose target is not mounted yet.
create_from_example() {
	file=$DPKG_ROOT/etc/kvonce/$1
	[ -e "$file" ] || [ -L "$file" ] || install -m "$2" "$DPKG_ROOT/usr/share/kvonce/$1" "$file"
}
create_from_example kvnode.yaml 0644
create_from_example kvnode.env 0600
create_from_example verify.env 0600

systemd-sysusers --root="$DPKG_ROOT/" kvonce.conf
systemd-tmpfiles --create --root="$DPKG_ROOT/" kvonce.conf
[ -n "$DPKG_ROOT" ] || [ ! -d /run/systemd/system ] || systemctl daemon-reload

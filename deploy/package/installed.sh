#!/bin/sh
# A node that runs goes on with the old version until somebody restarts it: packages may come to all machines at the same moment.
set -e
systemd-sysusers --root="$DPKG_ROOT/" kvonce.conf
systemd-tmpfiles --create --root="$DPKG_ROOT/" kvonce.conf
[ -n "$DPKG_ROOT" ] || [ ! -d /run/systemd/system ] || systemctl daemon-reload

#!/bin/sh
# $1 is "remove" on Debian and 0 on Red Hat; otherwise a new version follows. Data and configuration stay.
case "$1" in remove | 0) [ -n "$DPKG_ROOT" ] || [ ! -d /run/systemd/system ] || systemctl disable --now kvonce ;; esac

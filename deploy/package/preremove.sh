#!/bin/sh
# Stops the service and the timer on removal ($1 is "remove" on Debian, 0 on Red Hat), but not on upgrade.
# Data and configuration are kept.
case "$1" in remove | 0) [ -n "$DPKG_ROOT" ] || [ ! -d /run/systemd/system ] || systemctl disable --now kvonce kvonce-verify.timer ;; esac

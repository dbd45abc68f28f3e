#!/bin/sh
# A purge deletes the configuration, which can hold credentials. Data and certificates are kept.
[ "$1" = purge ] || exit 0
rm -f "$DPKG_ROOT/etc/kvonce/kvnode.yaml" "$DPKG_ROOT/etc/kvonce/kvnode.env" "$DPKG_ROOT/etc/kvonce/verify.env"

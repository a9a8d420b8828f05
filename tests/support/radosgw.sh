#!/usr/bin/env bash
# Prepares an S3 server on loopback in the present folder: Ceph's gateway, with its data in memory. Run it in a network
# namespace of its own, because the daemons use their usual ports.
#
#   radosgw.sh configure     before 'ceph-mon -f -i a'
#   radosgw.sh add-disk      before 'ceph-osd -f -i 0'
#   radosgw.sh add-users     before 'radosgw -f'
#
# All daemons need CEPH_CONF=$PWD/ceph.conf. The key of a user is NAME-id, and its secret NAME-secret.
set -euo pipefail
export CEPH_CONF="$PWD/ceph.conf"
id=6d696e69-7374-4279-8000-000000000001
monitor='[v2:127.0.0.1:3300]'

case "$1" in
    configure)
        mkdir mon osd gateway
        touch keyring
        cat >ceph.conf <<END
[global]
fsid = $id
mon host = $monitor
public addr = 127.0.0.1
cluster addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
keyring = $PWD/keyring
run dir = $PWD
admin socket =
log file = $PWD/\$name.log
crash dir = $PWD
mon cluster log file = $PWD/cluster.log
mon data = $PWD/mon
mon data avail crit = 1
paxos propose interval = 0.01
osd data = $PWD/osd
osd objectstore = memstore
memstore device bytes = $((16 << 30))
osd pool default size = 1
osd pool default pg num = 1
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0
rgw rados pool pg num min = 1
rgw data = $PWD/gateway
rgw frontends = beast endpoint=127.0.0.1:7480
rgw dns name = localhost
rgw thread pool size = 16
rgw enable gc threads = false
rgw enable lc threads = false
rgw dynamic resharding = false
END
        monmaptool --create --fsid "$id" --addv a "$monitor" monmap
        ceph-mon --mkfs -i a --monmap "$PWD/monmap"
        ;;
    add-disk)
        ceph osd new "${id%1}2" 0
        ceph-osd -i 0 --mkfs --osd-uuid "${id%1}2"
        ;;
    add-users)
        radosgw-admin user create --uid owner --display-name owner --access-key owner-id --secret owner-secret
        radosgw-admin user create --uid reader --display-name reader --access-key reader-id --secret reader-secret
        ;;
esac

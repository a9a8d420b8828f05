# Linux's NFS client through nfs-ganesha, and through the kernel's server. tests/install/guest runs this.
# shellcheck shell=bash

connect() { mount --mkdir -t nfs -o vers=4.2,lookupcache=positive "127.0.0.1:$1" /mnt/nfs; }
failing_cases() { python3 /host/parts/nfs.py "/mnt/nfs/$1" "/mnt/other/team/$1"; }

ganesha_passes_all_but_extended_attributes() {
    mkdir -m 777 /mnt/ministry/team
    sed '/^NFSv4/a Lease_Lifetime = 10; Grace_Period = 15;' /host/deploy/gateways/ganesha.conf >/etc/ganesha/ganesha.conf
    systemctl start nfs-ganesha
    eventually connect /team
    [[ "$(failing_cases ganesha)" == extended_attributes ]]
}

snapshots_can_be_read() {
    echo old >/mnt/nfs/report
    ministryctl snapshot create /team one
    echo new >/mnt/nfs/report
    grep old /mnt/nfs/.snapshots/one/report
}

upgrade() { systemctl reload ministry-mount@mnt-ministry; }
restart() { systemctl restart nfs-ganesha; }
crash() {
    ministryctl sync /mnt/ministry
    kill -KILL "$(ministryctl mount --worker /mnt/ministry)"
    eventually ls /mnt/ministry
}
remount() {
    systemctl stop nfs-ganesha
    systemctl stop ministry-mount@mnt-ministry
    # It takes the device number.
    mount --mkdir -t tmpfs none /mnt/filler
    systemctl start ministry-mount@mnt-ministry
    systemctl start nfs-ganesha
}

an_open_file_outlives_the_restarts_of_the_gateway() {
    exec 3>/mnt/nfs/log
    for fault in upgrade crash restart remount; do
        "$fault"
        dd conv=fsync status=none <<<"$fault" >&3
        grep "$fault" /mnt/other/team/log
    done
    exec 3>&-
    umount /mnt/nfs
    systemctl stop nfs-ganesha
}

the_kernels_server_fails_only_as_the_manual_says() {
    mkdir /mnt/kernel
    ministryctl mount home:/team /mnt/kernel -o permissions=kernel
    echo '/mnt/kernel 127.0.0.1(rw,fsid=0,no_subtree_check)' >/etc/exports
    systemctl start nfs-server
    connect /
    [[ "$(failing_cases kernel)" == 'locks extended_attributes' ]]
    umount /mnt/nfs
}

check ganesha_passes_all_but_extended_attributes
check snapshots_can_be_read
check an_open_file_outlives_the_restarts_of_the_gateway
check the_kernels_server_fails_only_as_the_manual_says

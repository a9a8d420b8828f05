//! Work that must need few requests, of the kernel or to the nodes.

use ministry_tests::{Cluster, Program, cluster};

const HELPERS: &str = r#"
    set -x
    page() { printf 'GET /metrics HTTP/1.0\r\n\r\n' >&5; cat <&5; } 5<>"/dev/tcp/${METRICS/://}"
    count() { page | awk "/^ministry_$1/ { sum += \$NF } END { print sum + 0 }"; }
    let_write_rights_end() {
        "$CTL" sync "$OTHER"
        for node in $NODES; do
            until [[ $(METRICS=$node count minister_written_files) = 0 ]]; do sleep 0.1; done
        done
    }
    nobody() { setpriv --reuid 65534 --regid 65534 --clear-groups "$@"; }
"#;

/// Runs a script in a mount with these further options. `$OTHER` is another mount.
fn check(options: &str, script: &str) {
    let mut cluster = Cluster::light(1);
    let metrics = cluster.ports().spare(0);
    let mount = cluster.add_mount_with(&format!("metrics={metrics}{options}"));
    let nodes = Vec::from_iter((0..cluster.nodes()).map(|node| cluster.ports().metrics(node)));
    Program::script(&format!("{HELPERS}{script}"))
        .dir(cluster.mount(mount))
        .env("METRICS", &metrics)
        .env("NODES", nodes.join(" "))
        .env("OTHER", cluster.mount(0))
        .env("CTL", cluster::binaries().join("ministryctl"))
        .env("MINISTRY_ADMIN", cluster.top().join("admin"))
        .within(2 * crate::MINUTE)
        .ok();
}

#[test]
fn a_file_that_grows_by_writes_and_zeros_shares_its_flushes_but_reserves_space_at_once() {
    let script = r#"
        python3 -c 'if True:
            import ctypes, os
            zero_range, long = 0x10, ctypes.c_long
            file = os.open("table", os.O_CREAT | os.O_RDWR)
            for end in range(0, 500 * 8192, 8192):
                assert os.lseek(file, 0, os.SEEK_END) == end
                os.write(file, b"x" * 4096)
                if end % (10 * 8192):
                    assert ctypes.CDLL(None).fallocate(file, zero_range, long(end + 4096), long(4096)) == 0
                else:
                    os.posix_fallocate(file, end + 4096, 4096)
            os.posix_fallocate(file, end, 3 * 4096)
            before = os.fstat(file).st_mtime_ns
            os.pwrite(file, b"x", 0)
            assert os.fstat(file).st_mtime_ns > before
            assert open(os.environ["OTHER"] + "/table", "rb").read() == (b"x" * 4096 + bytes(4096)) * 500 + bytes(4096)'
        test "$(count 'client_operation_seconds_count.*fallocate')" -gt 50
        test "$(count client_flushes_total)" -gt 1
        test "$(($(count client_flushes_total) - $(count client_timed_flushes_total)))" -lt 200"#;
    check("", script);
}

#[test]
fn a_file_of_100_kb_is_fetched_once_for_small_reads_in_two_passes() {
    let script = r#"
        head -c 2000000 /dev/urandom | split -b 100000 - "$OTHER/"
        let_write_rights_end
        for file in * *; do dd if="$file" of=/dev/null bs=8k status=none; done
        misses=$(count 'client_data_cache_total.*miss')
        test "$((misses * 100000 + $(count client_prefetched_bytes_total)))" -eq 2000000
        test "$(count 'client_data_cache_total.*hit')" -ge $((2 * 20 * 13 - misses))"#;
    check("", script);
}

#[test]
fn the_kernel_answers_a_second_pass_over_a_snapshot_and_keeps_private_names_private() {
    let script = r#"
        mkdir -p team/{open,private,listed}
        seq 10000 | tee team/{open,private}/file > team/listed/file
        chmod 700 team/private
        setfacl -m u:65534:- team/listed
        "$CTL" snapshot create :/team one
        cd team/.snapshots/one
        pass() { find open -size +0; test ! -e open/absent; seq 10000 | cmp - open/file; }
        requests() { count 'fuse_operation_seconds_count.*"(lookup|read|readdir)"'; }
        pass
        before=$(requests)
        pass
        test "$(requests)" = "$before"
        stat {private,listed}/file
        nobody stat open/file
        fails_with denied nobody stat private/file
        fails_with denied nobody stat listed/file
        cd ../..
        "$CTL" snapshot delete :/team one
        echo new | tee open/absent > open/file
        "$CTL" snapshot create :/team one
        diff -r open .snapshots/one/open"#;
    check("", script);
    check(",permissions=kernel,threads=8", script);
}

/// 600 files of up to 30 kB in 67 directories, which the other mount has written.
const COLD_TREE: &str = r#"
    python3 -c 'if True:
        import os
        for file in range(600):
            folder = "%s/tree/g%d/d%02d" % (os.environ["OTHER"], file // 100, file // 10)
            os.makedirs(folder, exist_ok=True)
            open("%s/f%03d" % (folder, file), "wb").write(os.urandom(1 + file * 7919 % 30000))'
    let_write_rights_end
    # Sleep: the minister fetches the directories of another mount ahead only if they are unchanged for a second.
    sleep 1
    misses() { count 'client_(data_)?cache_total.*miss'; }
    before=$(misses)
"#;

#[test]
fn a_new_mount_looks_600_known_names_up_with_40_queries() {
    let script = r#"
        python3 -c 'if True:
            import os
            for file in range(600):
                assert os.stat("tree/g%d/d%02d/f%03d" % (file // 100, file // 10, file)).st_size == 1 + file * 7919 % 30000'
        test "$(($(misses) - before))" -le 40"#;
    check("", &format!("{COLD_TREE}{script}"));
}

#[test]
fn tar_on_a_new_mount_asks_for_few_of_600_files_itself() {
    let script = r#"
        sum=$(tar -c tree | md5sum)
        test "$(($(misses) - before))" -le 60
        test "$sum" = "$(tar -c -C "$OTHER" tree | md5sum)""#;
    for options in ["", ",kernel_cache=full"] {
        check(options, &format!("{COLD_TREE}{script}"));
    }
}

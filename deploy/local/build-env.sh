# The build that all scripts share. Needs MINISTRY_ROOT, the top of the checkout.
#
# Cargo decides by file times, which say nothing across checkouts. So it compiles one copy of the sources in the cache, in
# which a file is replaced only if its content differs. RocksDB is compiled apart, and its archive is kept.
# shellcheck shell=bash

: "${MINISTRY_ROOT:?set it to the top of the source tree before sourcing this file}"
# shellcheck source=deploy/local/machine.sh
source "$MINISTRY_ROOT/deploy/local/machine.sh"

MINISTRY_CACHE="${XDG_CACHE_HOME:-$MINISTRY_HOME/.cache}/ministry"
ministry_as_user mkdir -p "$MINISTRY_CACHE" 2>/dev/null || MINISTRY_CACHE="$MINISTRY_ROOT/target"
MINISTRY_BUILD="$(realpath -m -- "${CARGO_TARGET_DIR:-$MINISTRY_CACHE}")/build"
# The programs of this checkout, in a folder for each profile.
export MINISTRY_PROGRAMS
MINISTRY_PROGRAMS="$MINISTRY_BUILD/programs-$(sha256sum <<<"$MINISTRY_ROOT" | cut -c 1-8)"
MINISTRY_BUILD_PACKAGES=(build-essential:g++ clang 'libclang-dev:/usr/lib?(64)/libclang.so*')
MINISTRY_SOURCES=(.cargo .config Cargo.lock Cargo.toml README.md deploy docs raft roles src tests)
# The memory that the largest crate needs, and the disk space of a first build.
MINISTRY_RUSTC_MIB=1700
MINISTRY_BUILD_MIB=3072

# Fails with the reason if a build cannot succeed.
ministry_check_build() {
    local wanted found free
    wanted="$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$MINISTRY_ROOT/Cargo.toml")"
    if ! command -v cargo >/dev/null || ! found="$(ministry_as_user rustc --version | cut -d ' ' -f 2)"; then
        ministry_complain "there is no Rust: install it from https://rustup.rs, then run this again"
        return
    elif ! printf '%s\n' "$wanted" "$found" | sort --check=quiet --version-sort; then
        ministry_complain "Rust $found is too old, and $wanted is needed: run 'rustup update stable'"
        return
    fi
    ministry_as_user mkdir -p "$MINISTRY_BUILD" || return
    free="$(df -Pm -- "$MINISTRY_BUILD" | awk 'NR == 2 { print $4 }')"
    if [[ ! -e "$MINISTRY_BUILD/release/build" ]] && ((free < MINISTRY_BUILD_MIB)); then
        ministry_complain "too little disk: $MINISTRY_BUILD has $free MiB free, and the build needs $MINISTRY_BUILD_MIB:" \
            "make room, or set XDG_CACHE_HOME"
        return
    fi
    ministry_require "${MINISTRY_BUILD_PACKAGES[@]}"
}

# Turns the output of a build into one line of progress, or without a terminal into one a minute. Errors pass.
ministry_progress() {
    local line clear="" due=$((SECONDS + 10)) step='^ *Building (\[.*\] +)?([0-9]+/[0-9]+)(.*[^ ])?'
    [[ ! -t 2 ]] || clear=$'\r\e[K'
    stdbuf -oL tr '\r' '\n' | while IFS= read -r line || [[ -n "$line" ]]; do
        line="${line//$'\e[K'/}"
        if [[ "$line" =~ $step ]]; then
            line="compiling, step ${BASH_REMATCH[2]}${BASH_REMATCH[3]}"
            if [[ -n "$clear" ]]; then
                printf '%s%.70s' "$clear" "$line"
            elif ((SECONDS >= due)); then
                echo "$line"
                due=$((SECONDS + 60))
            fi
        elif [[ ! "$line" =~ ^\ *(Compiling|Checking|Download|Updating|Fetch|Finished|$) ]]; then
            printf '%s%s\n' "$clear" "$line"
        fi
    done >&2
    printf '%s' "$clear" >&2
}

# Runs a command while no other build does.
ministry_locked() ( # command
    ministry_as_user mkdir -p "$MINISTRY_BUILD/source" && exec 8<"$MINISTRY_BUILD" || return
    if ! flock --timeout 2 8; then
        echo "waiting for another build in $MINISTRY_BUILD" >&2
        flock 8 || return
    fi
    # A server that the command leaves behind, such as that of sccache, must not keep the lock.
    "$@" 8<&-
)

# Marks a folder KIND-KEY of the cache as used, and removes those of its kind that no build has used for 30 days.
ministry_keep_recent() { # folder
    local name="${1##*/}" mark
    ministry_as_user touch "$1.used" 2>/dev/null || return 0
    find "${1%/*}" -maxdepth 1 -name "${name%%-*}-*.used" -mtime +30 -print0 | while IFS= read -r -d '' mark; do
        rm -rf -- "${mark%.used}" "$mark"
    done
}

ministry_compile_rocksdb() { # folder, option
    [[ -f "$1/librocksdb.a" ]] \
        || ministry_as_user "$MINISTRY_ROOT/deploy/local/build-rocksdb" "$@" 2>&1 | ministry_progress
}

# Makes cargo link the kept archive of RocksDB, which is compiled first if need be.
# shellcheck disable=SC2120 # Most callers give no option.
ministry_prepare_rocksdb() { # option of build-rocksdb
    local key folder
    [[ -z "${ROCKSDB_LIB_DIR:-}" ]] || return 0
    key="$(
        grep -A 1 -x 'name = "librocksdb-sys"' "$MINISTRY_ROOT/Cargo.lock"
        ${CXX:-clang++} --version | sed -n 1p
        ministry_cxx_flags
        echo "$*"
        grep -v '^#' "$MINISTRY_ROOT/deploy/local/build-rocksdb"
    )"
    folder="$MINISTRY_CACHE/rocksdb-$(sha256sum <<<"$key" | cut -c 1-16)"
    if [[ -f "$folder/librocksdb.a" ]] || ministry_locked ministry_compile_rocksdb "$folder" "$@"; then
        export ROCKSDB_LIB_DIR="$folder" ROCKSDB_STATIC=1
        ministry_keep_recent "$folder"
    else
        echo "RocksDB did not compile in combined units; cargo will compile it, which takes longer" >&2
    fi
}

# Prints a checksum and a path for each source file below a folder, separated by zero bytes.
ministry_checksums() ( # folder
    cd "$1" || return
    { find -L "${MINISTRY_SOURCES[@]}" -type f -print0 2>/dev/null || true; } | xargs -0 -r sha256sum -z -- | LC_ALL=C sort -z
)

# Prints the paths of the files in the first folder that are missing or different in the second.
ministry_differing() { # folder, folder
    LC_ALL=C comm -z -23 <(ministry_checksums "$1") <(ministry_checksums "$2") | cut -z -c 67-
}

ministry_enter_copy() { # command
    local copy="$MINISTRY_BUILD/source"
    cd "$copy" && ministry_differing "$copy" "$MINISTRY_ROOT" | xargs -0 -r rm -f -- \
        && find . -mindepth 1 -type d -empty -delete \
        && cd "$MINISTRY_ROOT" && ministry_differing . "$copy" \
        | ministry_as_user xargs -0 -r cp --parents -t "$copy" -- \
        && cd "$copy" && { [[ ! -e tests/rustc ]] || chmod +x tests/rustc; } && "$@"
}

# Runs a command in the copy, when that is equal to this checkout. The next build may be that of another checkout, so the
# command must set aside what it has built.
ministry_in_copy() { # command
    ministry_locked ministry_enter_copy "$@"
}

# Cargo, for a command of `ministry_in_copy`.
ministry_cargo() { # arguments
    local jobs
    jobs="$(ministry_jobs "$MINISTRY_RUSTC_MIB")"
    # The variable replaces the flags of .cargo/config.toml.
    [[ ! -v RUSTFLAGS ]] || local -x RUSTFLAGS="$RUSTFLAGS --cfg tokio_unstable"
    {
        CARGO_TARGET_DIR="$MINISTRY_BUILD" CARGO_BUILD_JOBS="$jobs" CARGO_TERM_COLOR=never CARGO_TERM_PROGRESS_WHEN=always \
            CARGO_TERM_PROGRESS_WIDTH=100 ministry_as_user env -u CARGO_BUILD_TARGET cargo "$@" 2>&1 >&3 | ministry_progress
    } 3>&1
}

# Gives built files a name that no later build replaces.
ministry_set_aside() { # folder, files
    ministry_as_user mkdir -p "$1" \
        && { ministry_as_user cp -lf -t "$@" 2>/dev/null || ministry_as_user cp --remove-destination -t "$@"; }
}

ministry_compile_programs() { # folder, arguments of cargo
    # Cargo links them again, unless its settings name a target and so another folder. Those of an earlier build must not pass then.
    rm -f "$MINISTRY_BUILD"/release/{ministryd,ministryctl}
    # Always the whole workspace: for one package, cargo would select other features of the dependencies, and compile them again.
    ministry_cargo build --release --locked --workspace --bin ministryd --bin ministryctl "${@:2}" \
        && ministry_set_aside "$1" "$MINISTRY_BUILD"/release/{ministryd,ministryctl}
}

# Builds ministryd and ministryctl into a folder.
ministry_build_programs() { # folder, arguments of cargo
    ministry_in_copy ministry_compile_programs "$@"
}

#!/bin/bash
# xtask/scripts/raft-mutants.sh: takes one safety rule of ucblk out at a time, in a copy of raft/, and expects the rule's test to fail.
set -euo pipefail
cd "$(dirname "$0")/../.."
copy=$PWD/target/raft-mutants
export CARGO_TARGET_DIR=$PWD/raft/target RUST_BACKTRACE=0
mkdir -p "$copy"

mutant() { # TEST FILE SED
    rm -rf "$copy/raft"
    git ls-files -z raft | tar -c --null -T - | tar -xm -C "$copy"
    sed -i "s|path = \"\\.\\.|path = \"$PWD|; s|path = \"openraft\"|path = \"$PWD/raft/openraft\"|; /^default-members/d" "$copy/raft/Cargo.toml"
    sed -i 's|^members = .*|members = ["ucblk"]|' "$copy/raft/Cargo.toml"
    # Another name keeps the mutant from replacing the real program.
    printf '[[bin]]\nname = "ucblk-mutant"\npath = "src/main.rs"\n' >>"$copy/raft/ucblk/Cargo.toml"
    sed -i 's/CARGO_BIN_EXE_ucblk/&-mutant/' "$copy/raft/ucblk/tests/cluster/bed.rs"
    sed -i "$3" "$copy/raft/ucblk/src/$2"
    if cmp -s "raft/ucblk/src/$2" "$copy/raft/ucblk/src/$2"; then
        echo "raft-mutants: $3 changes nothing in $2" >&2
        exit 1
    fi
    (cd "$copy/raft" && cargo test --test cluster -- --include-ignored --exact "$1") >"$copy/log" 2>&1 || :
    grep -q '0 passed; 1 failed' "$copy/log" || { cat "$copy/log"; echo "raft-mutants: $1 does not fail" >&2; exit 1; }
    echo "$1 fails, as it must: $(grep -m 1 'test panicked' "$copy/log" | cut -c 1-150)"
}

mutant rules/a_deposed_leader_answers_no_read node/replica.rs \
    '/async fn read/,/^    }/ s/self.confirm().await?;/if !self.raft.is_leader() { return Err(ucrpc_openraft::not_leader(None)); }/'
mutant rules/a_repeated_write_takes_effect_once machine.rs 's/is_new.then(/(is_new | true).then(/'
mutant rules/an_old_owner_is_fenced machine.rs 's/if self.is_owned_by(write.epoch)/if self.ownership.is_open/'
mutant syncs/no_write_is_answered_without_a_sync store/wal.rs 's/self.log.flush(true,/self.log.flush(false,/'
mutant syncs/a_checkpoint_syncs_before_it_renames store/image.rs 's/self.sync().map(|()| synced)/Ok(synced)/'
mutant rot/a_stale_superblock_is_noticed command/verify.rs 's/|(a, b)| a != b/|_| false/'
mutant rot/a_lost_checksum_brings_no_old_block_back store/volume/intake.rs 's/takes_damage: true/takes_damage: false/'
mutant tears/a_torn_replica_elects_nobody_who_lacks_its_entries node/recovery.rs 's/if last >= Some(&needed)/if (last >= Some(\&needed)) | true/'
mutant pools/a_transfer_into_a_full_pool_is_repeated/true store/folder.rs '/fn open(/,/^    }/ s/handle.reload()/handle.sync()/'
mutant pools/a_log_is_written_again_where_only_the_cache_has_it store/reload.rs 's/, &content)?;/, \&content[..0])?;/'
mutant pools/verify_and_the_scrub_read_the_disk store/image.rs 's/self.inspect_in(range, Source::Disk)/self.inspect(range)/'

//! ucblk as processes: its commands, its promises under faults, and its files.
//!
//! Cases that need root or other programs are ignored by default, and `cargo xtask test raft` runs them. `UCRPC_LONG=1` makes the
//! histories longer and adds cases, and `UCBLK_SEED` repeats the faults of a run. `UCBLK_LARGE=1` adds a case that needs
//! 30 GB of disk, and `UCBLK_FAULTS=1` one with a virtual machine. `UCBLK_TROUBLES=N` adds N seeded cases with two troubles each.

mod bed;
mod card;
mod commands;
mod cut;
mod faults;
mod files;
mod guest;
mod history;
mod idle;
mod losses;
mod pools;
mod resize;
mod rot;
mod rules;
mod sick;
mod slow;
mod snapshots;
mod stored;
mod syncs;
mod tears;
mod tools;
mod transfers;
mod troubles;

use std::process::ExitCode;

use libtest_mimic::{Arguments, Trial};

fn block_on(case: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap().block_on(case);
}

macro_rules! cases {
    ($($module:ident::$case:ident$(($($argument:expr),+))?),* $(,)?) => {
        vec![$(Trial::test([stringify!($module), stringify!($case) $($(, &format!("{}", $argument))+)?].join("/"), move || {
            block_on($module::$case($($($argument),+)?));
            Ok(())
        })),*]
    };
}

fn main() -> ExitCode {
    if std::env::args().nth(1).is_some_and(|command| command == "serve") {
        return ucblk::cli::main(Some(cut::adjust));
    }
    if let Ok(role) = std::env::var("UCBLK_TEST_GUEST") {
        block_on(guest::run(&role));
        return ExitCode::SUCCESS;
    }
    if std::env::var_os(card::INSIDE).is_some() {
        block_on(card::run());
        return ExitCode::SUCCESS;
    }
    if std::env::var_os(slow::INSIDE).is_some() {
        block_on(slow::run());
        return ExitCode::SUCCESS;
    }
    let mut trials = cases![
        history::is_linearizable_under_faults("tcp"),
        history::is_linearizable_under_faults("auto"),
        history::the_check_notices_a_stale_read,
        rules::a_deposed_leader_answers_no_read,
        rules::a_repeated_write_takes_effect_once,
        rules::an_old_owner_is_fenced,
        rules::an_unanswered_write_fails_all_io,
        rules::bad_requests_stop_no_replica,
        commands::volumes_are_created_listed_and_deleted,
        commands::the_local_cluster_restarts_its_nodes,
        commands::sigterm_hands_the_leadership_over,
        commands::a_node_is_replaced_under_writes_with_one_transfer,
        commands::status_fails_until_every_replica_can_stand_in,
        commands::addresses_change_and_an_emptied_node_rejoins,
        commands::verify_finds_a_flipped_bit,
        commands::tokens_keep_strangers_and_clients_out,
        commands::pages_need_what_calls_need,
        commands::many_volumes_share_three_connections(16),
        files::a_directory_that_is_not_the_nodes_is_refused,
        files::a_damaged_replica_is_left_alone_and_replaced,
        stored::the_directory_without_checksums_opens_whole,
        stored::first_checksums_need_another_replicas_word,
        stored::the_directory_with_checksums_opens_whole("768573b6", "127.38.0.2"),
        stored::the_directory_with_checksums_opens_whole("ca6cbf57", "127.38.0.3"),
        stored::the_directory_with_checksums_opens_whole("b3e077ae", "127.38.0.4"),
        stored::the_directory_with_checksums_opens_whole("580110ea", "127.38.0.5"),
        stored::the_directory_with_checksums_opens_whole("753a9b3f", "127.38.0.6"),
        files::salvage_gets_the_data_out_of_the_last_node,
        files::a_restart_repeats_no_verify,
        files::an_idle_volume_gives_up_its_log_once_all_have_it,
        commands::the_export_listens_as_asked_and_closes_on_a_hang_up,
        commands::leaders_spread_again_after_a_restart,
        transfers::a_node_that_returns_gets_only_what_it_has_missed("32M"),
        transfers::a_transfer_resumes_after_both_sides_have_died,
        transfers::many_images_arrive_one_at_a_time(6),
        idle::a_resting_volume_sends_no_heartbeats_and_wakes_without_an_election,
        idle::resting_followers_replace_a_leader("killed"),
        losses::a_replica_without_its_newest_log_file_does_not_vote,
        tears::any_number_of_torn_replicas_recover,
        tears::a_torn_replica_elects_nobody_who_lacks_its_entries,
        tears::status_and_salvage_name_a_torn_log_that_is_the_most_recent,
        losses::replace_copies_no_damage,
        losses::a_damaged_leader_is_replaced_from_the_others,
        resize::the_size_reaches_replicas_by_the_log_by_a_transfer_and_after_a_crash,
        sick::requests_outlast_a_long_outage,
        rot::a_thousand_flipped_bits_are_repaired,
        rot::a_stale_superblock_is_noticed,
        rot::a_damaged_block_that_is_written_in_part_is_repaired,
        rot::an_orderly_restart_gives_no_damaged_block_a_hash,
        rot::the_only_good_copy_is_on_a_node_that_needs_a_transfer,
        rot::replace_takes_a_block_in_doubt_from_the_node_that_the_operator_names,
        rot::a_lost_checksum_brings_no_old_block_back,
        rot::only_a_block_without_a_good_copy_fails,
        rot::the_scrub_and_a_transfer_find_what_nobody_reads,
        snapshots::a_snapshot_under_writes_is_a_state_that_the_volume_had,
        snapshots::files_and_volumes_stay_sparse_and_no_half_copy_stays,
        snapshots::a_node_refuses_an_image_that_may_be_ahead_and_too_many_snapshots,
        snapshots::scattered_blocks_cost_few_reads(64),
        sick::a_waiting_owner_repeats_neither_connections_nor_data,
        sick::deletion_ends_the_wait,
        sick::a_follower_leads_for_an_owner_that_cannot_reach_the_leader,
        sick::a_read_error_stops_the_replica_and_reaches_no_client,
        sick::status_notices_followers_that_cannot_reach_each_other,
    ];
    let mut with_tools = cases![
        sick::a_leader_whose_disk_hangs_hands_over,
        transfers::a_node_returns_without_room_for_a_second_image,
        transfers::an_image_waits_for_room,
        sick::full_disks_refuse_only_new_data,
        files::a_full_disk_stops_one_replica,
        pools::replicas_start_again_and_keep_answered_writes_after_all_pools_were_full,
        pools::a_volume_goes_on_after_a_failed_sync_while_a_node_is_down("256M"),
        pools::logs_recover_if_their_nodes_die_at_a_failed_sync,
        pools::a_transfer_into_a_full_pool_is_repeated(false),
        pools::a_transfer_into_a_full_pool_is_repeated(true),
        pools::parts_of_blocks_survive_the_failed_sync_of_all_images(true),
        pools::verify_and_the_scrub_read_the_disk,
        syncs::no_write_is_answered_without_a_sync,
        syncs::a_checkpoint_syncs_before_it_renames,
        syncs::status_notices_a_dead_disk_below_a_quiet_volume,
        syncs::slow_disks_elect_a_leader,
        syncs::a_slow_disk_causes_no_election,
        card::writes_survive_a_killed_leader_and_pulled_cables("verbs"),
        tools::fio_and_qemu_verify_while_leaders_die,
        snapshots::only_a_raw_image_is_a_source,
        commands::metrics_show_a_lost_replica_and_a_lost_quorum,
        commands::tls_admits_only_certificates,
        resize::a_size_that_one_file_system_cannot_hold_stops_no_replica,
    ];
    if std::env::var_os("UCRPC_LONG").is_some() {
        with_tools.extend(cases![
            idle::resting_followers_replace_a_leader("stopped"),
            snapshots::scattered_blocks_cost_few_reads(2048),
            idle::two_hundred_volumes_cost_little,
            card::writes_survive_a_killed_leader_and_pulled_cables("connectx"),
            tools::ext4_stays_clean_while_leaders_die,
            history::is_linearizable_under_faults("ucx"),
            tools::qemu_and_libnbd_skip_the_holes,
            snapshots::ext4_under_fio_is_clean_after_its_journal,
            commands::many_volumes_share_three_connections(100),
            transfers::many_images_arrive_one_at_a_time(12),
            pools::parts_of_blocks_survive_the_failed_sync_of_all_images(false),
            pools::a_volume_goes_on_after_a_failed_sync_while_a_node_is_down("1M"),
            sick::an_export_that_stops_during_an_outage_fails_no_request,
            transfers::a_node_that_returns_gets_only_what_it_has_missed("1G"),
            transfers::a_busy_volume_needs_one_transfer,
            slow::an_overloaded_volume_goes_on_at_the_rate_of_its_link,
        ]);
    }
    if std::env::var_os("UCBLK_LARGE").is_some() {
        with_tools.extend(cases![transfers::a_node_that_returns_gets_only_what_it_has_missed("8G")]);
    }
    if std::env::var_os("UCBLK_FAULTS").is_some() {
        with_tools.extend(cases![faults::run]);
    }
    for seed in 0..std::env::var("UCBLK_TROUBLES").map_or(0, |count| count.parse().unwrap()) {
        with_tools.push(Trial::test(format!("troubles/{seed}"), move || {
            block_on(troubles::run(seed));
            Ok(())
        }));
    }
    trials.extend(with_tools.into_iter().map(|trial| trial.with_ignored_flag(true)));
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

//! The list of fuzz targets: every decoder, with the file that contains its test.

/// Name and test file of each target.
pub const TARGETS: &[(&str, &str)] = &[
    ("paxos_message", "crates/paxos/tests/fuzz/decoders.rs"),
    ("paxos_batch", "crates/paxos/tests/fuzz/decoders.rs"),
    ("paxos_piece", "crates/paxos/tests/fuzz/decoders.rs"),
    ("master_request", "crates/shardmaster/tests/shardmaster/fuzz.rs"),
    ("master_query", "crates/shardmaster/tests/shardmaster/fuzz.rs"),
    ("master_answer", "crates/shardmaster/tests/shardmaster/fuzz.rs"),
    ("master_reply", "crates/shardmaster/tests/shardmaster/fuzz.rs"),
    ("master_snapshot", "crates/shardmaster/tests/shardmaster/fuzz.rs"),
    ("master_forged", "crates/shardmaster/tests/shardmaster/fuzz.rs"),
    ("store_request", "crates/kvstore/tests/store/decoders/mod.rs"),
    ("store_group_request", "crates/kvstore/tests/store/decoders/mod.rs"),
    ("store_batch", "crates/kvstore/tests/store/decoders/mod.rs"),
    ("store_query", "crates/kvstore/tests/store/decoders/mod.rs"),
    ("store_answer", "crates/kvstore/tests/store/decoders/mod.rs"),
    ("store_reply", "crates/kvstore/tests/store/decoders/mod.rs"),
    ("store_genesis", "crates/kvstore/tests/store/decoders/mod.rs"),
    ("store_snapshot", "crates/kvstore/tests/store/decoders/mod.rs"),
    ("store_forged", "crates/kvstore/tests/store/decoders/mod.rs"),
    ("backup_file", "tests/system/backup.rs"),
    ("config", "crates/kvserver/tests/process/configuration.rs"),
    ("log_newest", "crates/runtime/src/log/tests/hostile.rs"),
    ("log_older", "crates/runtime/src/log/tests/hostile.rs"),
    ("log_forged", "crates/runtime/src/log/tests/hostile.rs"),
    ("log_records", "crates/runtime/src/log/tests/hostile.rs"),
    ("checkpoint_pages", "crates/runtime/src/checkpoint/hostile.rs"),
    ("checkpoint_current", "crates/runtime/src/checkpoint/hostile.rs"),
    ("identity_file", "crates/runtime/src/hostile.rs"),
    ("identity_forged", "crates/runtime/src/hostile.rs"),
    ("node_genesis", "crates/runtime/src/hostile.rs"),
    ("log_record", "crates/runtime/src/hostile.rs"),
    ("peer_frame", "crates/runtime/src/hostile.rs"),
];

/// Targets that run sequences of commands. They have no corpus.
pub const SEQUENCES: &[(&str, &str)] = &[
    ("paxos_steps", "crates/paxos/tests/fuzz/steps.rs"),
    ("master_history", "crates/shardmaster/tests/shardmaster/fuzz.rs"),
    ("store_history", "testing/scripted/tests/hostile.rs"),
    ("node_calls", "tests/hostile/main.rs"),
];

/// Whether there is a target with this name.
pub fn is_listed(name: &str) -> bool {
    TARGETS.iter().chain(SEQUENCES).any(|(listed, _)| *listed == name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_target_is_run_and_has_a_corpus() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        for (name, file) in TARGETS.iter().chain(SEQUENCES) {
            let text = fs::read_to_string(root.join("../..").join(file)).expect("the file is there");
            assert!(text.contains(&format!("\"{name}\"")), "{file} doesn't run {name}");
        }
        let files = fs::read_dir(root.join("corpus")).expect("there is a corpus").flatten();
        let files: Vec<_> =
            files.map(|file| (file.file_name(), file.metadata().map_or(0, |m| m.len()))).collect();
        let found: BTreeSet<String> =
            files.iter().map(|(name, _)| name.to_string_lossy().into_owned()).collect();
        let listed: BTreeSet<String> = TARGETS.iter().map(|(name, _)| (*name).to_string()).collect();
        assert_eq!(found, listed, "each target has a corpus, and each corpus a target");
        assert!(files.iter().map(|(_, bytes)| bytes).sum::<u64>() < 300 << 10, "the corpus stays small");
    }
}

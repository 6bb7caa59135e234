//! Files of the release open in every later one. `keys/made` is as the release writes a cluster key, and
//! `keys/written-by-hand` is as a person may write it.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

use ucrpc::transport::{ClusterKey, ConnectionConfig, Dispatcher, DispatcherConfig, Lanes, ListenConfig, Transport};

/// The file, the first byte of its key, and the id that the key has on the wire.
const KEYS: [(&str, u8, u64); 2] =
    [("made", 0, 0x1fe0_3be0_ca40_cfa4), ("written-by-hand", 0xe0, 0xb26a_fc8d_011d_49bb)];

/// Names the key that a child process uses.
const CHILD: &str = "RELEASED_KEY";

fn key(first: u8) -> ClusterKey {
    ClusterKey::new(std::array::from_fn(|at| first.wrapping_add(at as u8)))
}

#[test]
fn a_cluster_key_opens() {
    if let Ok(name) = std::env::var(CHILD) {
        return two_sides_have_the_key(&name);
    }
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/keys");
    for (name, first, id) in KEYS {
        let text = fs::read_to_string(folder.join(name)).unwrap();
        assert_eq!(text.parse::<ClusterKey>().unwrap(), key(first), "{name}");
        assert_eq!(key(first).id(), id, "{name}");

        // Only its owner may read it, which git does not keep.
        let copy = std::env::temp_dir().join(format!("ucrpc-released-{name}-{}", std::process::id()));
        fs::write(&copy, text).unwrap();
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o600)).unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", "a_cluster_key_opens", "--nocapture"]).env(CHILD, name);
        child.env("UCRPC_KEY_FILE", &copy).env("UCX_TLS", "tcp").env_remove("UCRPC_UCX_LIBRARY");
        let child = child.output().unwrap();
        fs::remove_file(&copy).unwrap();
        assert!(child.status.success(), "{name}: {}", String::from_utf8_lossy(&child.stderr));
    }
}

/// One side has the key from the file, and the other from this program. They use UCX only if both are equal.
fn two_sides_have_the_key(name: &str) {
    let (_, first, _) = KEYS.into_iter().find(|key| key.0 == name).unwrap();
    let config = DispatcherConfig::default().lanes(Lanes::All).shared_memory(false);
    let server = Dispatcher::spawn(config.clone()).unwrap();
    let mut listener = server.listen("auto://127.0.0.1:0", ListenConfig::default()).unwrap();
    for (first, same) in [(first, true), (first + 1, false)] {
        let client = Dispatcher::spawn(config.clone().key(key(first))).unwrap();
        let connection = client.connect(listener.local_address(), ConnectionConfig::default()).blocking().unwrap();
        let over = connection.transport().unwrap();
        assert_eq!(matches!(over, Transport::Ucx(_)), same, "{over}: {:?}", connection.fallback_reason());
        drop(listener.blocking_accept().unwrap());
    }
}

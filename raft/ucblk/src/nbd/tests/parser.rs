//! The fuzz target's checks, on its corpus and on seeded mutations of it.

use std::path::Path;

use super::super::wire as nbd_wire;

#[path = "../../../../../fuzz/src/nbd.rs"]
mod fuzz;

fn corpus() -> Vec<(String, Vec<u8>)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/nbd");
    let files = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    let mut corpus: Vec<_> =
        files.map(|file| (file.file_name().into_string().unwrap(), std::fs::read(file.path()).unwrap())).collect();
    corpus.sort();
    assert!(!corpus.is_empty());
    corpus
}

#[test]
fn each_file_of_the_corpus_runs_as_many_requests_as_its_name_says() {
    for (name, bytes) in corpus() {
        let runs = fuzz::session(&bytes);
        // The fuzzer's own files have no such name.
        if let Some((expected, _)) = name.split_once("-run") {
            assert_eq!(runs.to_string(), expected, "{name}");
        }
    }
}

#[test]
fn mutated_sessions_pass_the_checks() {
    let (corpus, mut rng, mut runs) = (corpus(), fastrand::Rng::with_seed(10809), 0);
    for _ in 0..20_000 {
        let mut bytes = corpus[rng.usize(..corpus.len())].1.clone();
        for _ in 0..rng.usize(1..4) {
            let (at, any) = (rng.usize(..bytes.len()), rng.u8(..));
            let value = rng.choice([0, 1, 2, 0x40, 0xff, any]).unwrap();
            bytes[at..].iter_mut().take(rng.choice([1, 1, 4, 8]).unwrap()).for_each(|byte| *byte = value);
        }
        runs += fuzz::session(&bytes);
    }
    assert!(runs > 2000, "only {runs} requests got through, so the mutations test little");
}

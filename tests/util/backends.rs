//! Chooses the backends of a run. A filter of names cannot, because `tcp/` is also a part of `ucx-tcp/`.

use libtest_mimic::Trial;

/// Keeps the trials of the backends that `UCRPC_BACKENDS` names, as in `tcp,shm`. With `-tcp,-shm` it keeps all others.
/// The backend of a trial is what comes before the first slash of its name.
///
/// # Panics
///
/// If the variable names a backend that has no trial, or has names of both kinds.
pub(crate) fn chosen(mut trials: Vec<Trial>) -> Vec<Trial> {
    let Ok(list) = std::env::var("UCRPC_BACKENDS") else { return trials };
    let leaves_out = list.starts_with('-');
    let is_of = |trial: &Trial, name: &str| trial.name().split('/').next() == Some(name.trim_start_matches('-'));
    for name in list.split(',') {
        assert!(name.starts_with('-') == leaves_out, "UCRPC_BACKENDS={list}: write a minus before all names or none");
        assert!(trials.iter().any(|trial| is_of(trial, name)), "UCRPC_BACKENDS={list}: there is no backend {name:?}");
    }
    trials.retain(|trial| list.split(',').any(|name| is_of(trial, name)) != leaves_out);
    trials
}

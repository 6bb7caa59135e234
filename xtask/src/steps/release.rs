//! The steps that a release needs beyond those of `--ci`.

/// Whether a step runs in its short or in its long form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Short,
    Long,
}

/// The steps of `--for-release`, in their order. Those that share the debug build come first, because they need the least time.
pub(crate) const STEPS: &[(&str, Form)] = &[
    ("seeds", Form::Short),
    ("stress", Form::Short),
    ("soak", Form::Short),
    ("hostile", Form::Short),
    ("ucx-matrix", Form::Short),
    ("tunnel", Form::Short),
    ("gvisor", Form::Short),
    ("packages", Form::Short),
    ("features", Form::Short),
    ("swap", Form::Short),
    ("fuzz", Form::Short),
    ("optimized", Form::Short),
    ("san", Form::Short),
    ("san-ucx", Form::Short),
    ("mutants", Form::Short),
    ("raft-mutants", Form::Short),
    ("released", Form::Long),
    ("raft", Form::Long),
    ("python", Form::Long),
];

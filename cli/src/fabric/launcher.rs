//! Reads this process's place in a job from the variables of `srun` or `mpirun`.

/// The variables with the rank, the number of ranks, and the number on this host: for Open MPI, for MPICH and Intel MPI, and for
/// Slurm. Slurm is last because `mpirun` may start its daemons with `srun`. A batch script has no variables of a step.
const LAUNCHERS: [[&str; 3]; 3] = [
    ["OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_LOCAL_SIZE"],
    ["PMI_RANK", "PMI_SIZE", "MPI_LOCALNRANKS"],
    ["SLURM_PROCID", "SLURM_STEP_NUM_TASKS", "SLURM_STEP_TASKS_PER_NODE"],
];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) rank: usize,
    pub(super) size: usize,
    /// The host of rank 0, if the launcher tells.
    pub(super) first: Option<String>,
}

impl Job {
    /// `None` unless this process is one of several. An interactive shell under `srun` is a job with one rank.
    pub(super) fn detect(variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let number = |name: &str| variable(name)?.parse::<usize>().ok();
        let read = |[rank, size, local]: [&str; 3]| Some((number(rank)?, number(size)?, number(local)));
        let (rank, size, local) = LAUNCHERS.into_iter().find_map(read)?;

        let is_slurms_task = number("SLURM_PROCID") == Some(rank) && number("SLURM_STEP_NUM_TASKS") == Some(size);
        let nodes = variable(if is_slurms_task { "SLURM_STEP_NODELIST" } else { "SLURM_JOB_NODELIST" });
        let first =
            if local == Some(size) { Some("127.0.0.1".to_owned()) } else { nodes.map(|list| first_node(&list)) };
        (size > 1).then_some(Self { rank, size, first })
    }
}

/// The first name of a list such as `rack[1-2]-n[07,09],login`.
fn first_node(list: &str) -> String {
    let mut name = String::new();
    for part in list.split(']') {
        let (text, ranges) = part.split_once('[').unwrap_or((part, ""));
        if let Some((end, _)) = text.split_once(',') {
            return name + end;
        }
        name.push_str(text);
        name.extend(ranges.split([',', '-']).next());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(variables: &str) -> Option<Job> {
        Job::detect(|name| {
            variables.split(' ').find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        })
    }

    #[test]
    fn the_innermost_launcher_counts() {
        let job = |rank, size, first: Option<&str>| Some(Job { rank, size, first: first.map(str::to_owned) });
        let step = "SLURM_PROCID=1 SLURM_STEP_NUM_TASKS=2 SLURM_STEP_NODELIST=n[2-3] SLURM_JOB_NODELIST=n[1-3]";
        let mpi = "OMPI_COMM_WORLD_RANK=2 OMPI_COMM_WORLD_SIZE=3";

        assert_eq!(detect(step), job(1, 2, Some("n2")));
        assert_eq!(detect(&format!("{step} PMI_RANK=1 PMI_SIZE=2")), job(1, 2, Some("n2")));
        assert_eq!(detect(&format!("{step} {mpi}")), job(2, 3, Some("n1")));
        assert_eq!(detect(mpi), job(2, 3, None));
        assert_eq!(detect(&format!("{mpi} OMPI_COMM_WORLD_LOCAL_SIZE=3")), job(2, 3, Some("127.0.0.1")));
        assert_eq!(detect("SLURM_PROCID=0 SLURM_NTASKS=8"), None);
        assert_eq!(detect("SLURM_PROCID=0 SLURM_STEP_NUM_TASKS=1"), None);
    }

    #[test]
    fn the_first_node_of_generated_lists_is_found() {
        const PIECES: [(&str, &str); 5] =
            [("gpu-", "gpu-"), ("é.x", "é.x"), ("[007-120]", "007"), ("[3,5-9]", "3"), ("[1]", "1")];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let (mut list, first): (String, String) =
                (0..random.usize(1..5)).map(|_| PIECES[random.usize(..5)]).unzip();
            assert_eq!(first_node(&list), first);

            list.push(',');
            list.extend((0..8).filter_map(|_| random.choice(['[', ']', ',', '-', 'n', '1'])));
            assert_eq!(first_node(&list), first, "{list}");
        }
    }
}

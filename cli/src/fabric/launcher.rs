//! Reads this process's place in a job from the variables of `srun`, `mpirun` or `torchrun`.

/// The variables with the rank, the number of ranks, and the number on this host.
type Launcher = [&'static str; 3];

const OPEN_MPI: Launcher = ["OMPI_COMM_WORLD_RANK", "OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_LOCAL_SIZE"];
/// MPICH and Intel MPI.
const PMI: Launcher = ["PMI_RANK", "PMI_SIZE", "MPI_LOCALNRANKS"];
/// A batch script has no variables of a step.
const SLURM: Launcher = ["SLURM_PROCID", "SLURM_STEP_NUM_TASKS", "SLURM_STEP_TASKS_PER_NODE"];
const TORCH: Launcher = ["RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE"];
/// These may come without the number of ranks, which PMIx tells only through its library.
const BARE_RANKS: [&str; 2] = ["PMIX_RANK", "PMI_RANK"];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) rank: usize,
    /// The number of ranks, if the launcher tells.
    pub(super) size: Option<usize>,
    /// The host of rank 0, if the launcher tells.
    pub(super) first: Option<String>,
}

impl Job {
    /// `None` unless this process may be one of several. An interactive shell under `srun` is a job with one rank.
    pub(super) fn detect(variable: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let number = |name: &str| variable(name)?.parse::<usize>().ok();
        let bare_rank = BARE_RANKS.into_iter().find_map(number);

        // The innermost launcher comes first. `mpirun` may start its daemons with `srun`, and either may start `torchrun`. Without
        // `torchrun` itself, a script or an operator has set its variables.
        let launchers = match variable("TORCHELASTIC_RUN_ID") {
            Some(_) => [TORCH, OPEN_MPI, PMI, SLURM],
            None => [OPEN_MPI, PMI, SLURM, TORCH],
        };
        let read = |launcher: Launcher| Some((launcher, number(launcher[0])?, number(launcher[1])?));
        let is_of_a_daemon = |launcher, rank| launcher == SLURM && bare_rank.is_some_and(|own| own != rank);
        let known: Vec<_> = launchers.into_iter().filter_map(read).filter(|it| !is_of_a_daemon(it.0, it.1)).collect();

        let Some(&(launcher, rank, size)) = known.iter().find(|(_, _, size)| *size > 1) else {
            let first = variable("SLURM_JOB_NODELIST").map(|list| first_node(&list));
            return bare_rank.filter(|_| known.is_empty()).map(|rank| Self { rank, size: None, first });
        };

        let is_slurms_task = number(SLURM[0]) == Some(rank) && number(SLURM[1]) == Some(size);
        let nodes = match launcher {
            TORCH => "MASTER_ADDR",
            _ if is_slurms_task => "SLURM_STEP_NODELIST",
            _ => "SLURM_JOB_NODELIST",
        };
        let is_local = number(launcher[2]) == Some(size);
        let first = if is_local { Some("127.0.0.1".to_owned()) } else { variable(nodes).map(|list| first_node(&list)) };
        Some(Self { rank, size: Some(size), first })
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
        let job =
            |rank, size, first: Option<&str>| Some(Job { rank, size: Some(size), first: first.map(str::to_owned) });
        let step = "SLURM_PROCID=1 SLURM_STEP_NUM_TASKS=2 SLURM_STEP_NODELIST=n[2-3] SLURM_JOB_NODELIST=n[1-3]";
        let mpi = "OMPI_COMM_WORLD_RANK=2 OMPI_COMM_WORLD_SIZE=3";

        assert_eq!(detect(step), job(1, 2, Some("n2")));
        assert_eq!(detect(&format!("{step} PMI_RANK=1 PMI_SIZE=2")), job(1, 2, Some("n2")));
        assert_eq!(detect(&format!("{step} {mpi}")), job(2, 3, Some("n1")));
        assert_eq!(detect(mpi), job(2, 3, None));
        assert_eq!(detect(&format!("{mpi} OMPI_COMM_WORLD_LOCAL_SIZE=3")), job(2, 3, Some("127.0.0.1")));
        assert_eq!(detect("SLURM_PROCID=0 SLURM_NTASKS=8"), None);
        assert_eq!(detect("SLURM_PROCID=0 SLURM_STEP_NUM_TASKS=1 PMIX_RANK=0"), None);

        let torch = "RANK=5 WORLD_SIZE=6 LOCAL_WORLD_SIZE=1 MASTER_ADDR=head";
        assert_eq!(detect(torch), job(5, 6, Some("head")));
        assert_eq!(detect(&format!("{step} {torch} TORCHELASTIC_RUN_ID=none")), job(5, 6, Some("head")));
        assert_eq!(detect(&format!("{step} {torch}")), job(1, 2, Some("n2")));
        assert_eq!(detect(&format!("SLURM_PROCID=0 SLURM_STEP_NUM_TASKS=1 {torch}")), job(5, 6, Some("head")));

        assert_eq!(detect(&format!("{step} PMIX_RANK=1")), job(1, 2, Some("n2")));
        assert_eq!(detect("PMIX_RANK=0"), Some(Job { rank: 0, size: None, first: None }));
        assert_eq!(detect(&format!("{step} PMIX_RANK=7")), Some(Job { rank: 7, size: None, first: Some("n1".into()) }));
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

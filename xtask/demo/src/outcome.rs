//! What a client has found, and the line in which it tells its parent.

/// Begins that line. UCX may log to the same output.
const PREFIX: &str = "outcome\t";

/// The attachments whose echo is timed.
pub(crate) const SIZES: [(&str, usize); 3] = [("64 B", 64), ("4 KiB", 4 << 10), ("1 MiB", 1 << 20)];

pub(crate) struct Outcome {
    /// What the connection says that it uses.
    pub(crate) transport: String,
    /// The number and the size of the files that came back unchanged.
    pub(crate) checked: String,
    /// Their time, or the counts of the simulated card.
    pub(crate) cost: String,
    pub(crate) fallback_reason: Option<String>,
    /// One for each of [`SIZES`], or none.
    pub(crate) latencies: Vec<String>,
}

impl Outcome {
    pub(crate) fn print(self) {
        let reason = self.fallback_reason.unwrap_or_default().replace(char::is_control, " ");
        let mut fields = vec![self.transport, self.checked, self.cost, reason];
        fields.extend(self.latencies);
        println!("{PREFIX}{}", fields.join("\t"));
    }

    pub(crate) fn find(output: &str) -> Option<Self> {
        let mut fields = output.lines().find_map(|line| line.strip_prefix(PREFIX))?.split('\t').map(str::to_owned);
        Some(Self {
            transport: fields.next()?,
            checked: fields.next()?,
            cost: fields.next()?,
            fallback_reason: fields.next().filter(|reason| !reason.is_empty()),
            latencies: fields.collect(),
        })
    }
}

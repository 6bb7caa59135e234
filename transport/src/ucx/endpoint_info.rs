//! Parses the output of `ucp_ep_print_info`: lines such as `#  lane[0]:  3:tcp/lo.0 md[1]  -> md[1]/tcp/sysdev[255] am`.
//!
//! Before UCX 1.14 there is no other way to learn an endpoint's lanes, and this one works with all versions.

/// The resource of each lane, and its whole description.
fn lanes(printed: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    printed.lines().filter_map(move |line| {
        let (_, rest) = line.split_once("lane[")?.1.split_once("]:")?;
        let word = rest.split_whitespace().find(|word| !is_number(word.trim_end_matches(':')))?;
        let resource = word.split_once(':').filter(|(number, _)| is_number(number)).map_or(word, |(_, name)| name);

        // The path index comes last. Device names may contain dots.
        let name = resource.rsplit_once('.').map_or(resource, |(name, _)| name);
        Some((name.trim_suffix("/memory"), rest))
    })
}

pub(super) fn transports(printed: &str) -> String {
    let mut found = Vec::new();
    for (name, _) in lanes(printed) {
        if !found.contains(&name) {
            found.push(name);
        }
    }
    found.join("+")
}

/// The lanes that can read, each with its device and the number of the peer's memory domain.
pub(super) fn reading_lanes(printed: &str) -> Vec<(&str, u8)> {
    let domain = |rest: &str| rest.split_once("->")?.1.split_once("md[")?.1.split_once(']')?.0.parse().ok();
    let reading = lanes(printed).filter(|(_, rest)| rest.contains(" rma_bw#"));
    reading.filter_map(|(name, rest)| Some((name.split_once('/')?.1, domain(rest)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_are_parsed_from_the_output_of_ucx() {
        let printed = "#\n# UCP endpoint x\n#               peer: host:1\n\
            #                 lane[0]: cm tcp\n\
            #                 lane[1]:  2:sysv/memory.0 md[1]          -> md[1]/sysv/sysdev[255] am keepalive\n\
            #                 lane[2]: 11:tcp/eth0.100.0 md[1]         -> md[3]/tcp/sysdev[255] rma_bw#0\n\
            #                 lane[3]:  4:rc_verbs/rxe0:1.0 md[4]      -> md[4]/ib/sysdev[255] am_bw#1\n\
            #                 lane[4]:  4:rc_verbs/rxe0:1.1 md[4]      -> md[4]/ib/sysdev[255] am_bw#2\n";
        assert_eq!(transports(printed), "cm+sysv+tcp/eth0.100+rc_verbs/rxe0:1");
        assert_eq!(reading_lanes(printed), [("eth0.100", 3)]);
        assert_eq!(transports("no lanes"), "");
    }
}

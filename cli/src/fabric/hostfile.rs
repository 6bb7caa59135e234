//! Reads lists of hosts as Slurm and MPI write them, besides the entries that a channel takes.
//!
//! The user, the slots and Open MPI's `port=` are ignored, because they are meant for ssh and `mpirun`.

/// The most entries that a list may stand for. A channel takes no more.
pub(super) const MAX_ENTRIES: usize = 10_000;
/// The longest address and the longest tag, bytes. With [`MAX_ENTRIES`], they bound what ranges can make of a line.
const MAX_ADDRESS: usize = 512;
const MAX_TAG: usize = 4 << 10;

/// The lines of a file without its comments. `#` begins one anywhere, and Open MPI's `//` and `/* */` at the start of a word.
pub(super) fn lines(text: &str) -> Result<Vec<&str>, String> {
    let (mut lines, mut rest) = (Vec::new(), text.trim_prefix('\u{feff}'));
    while !rest.is_empty() {
        let is_comment = |at: usize| {
            (rest[at..].starts_with("//") || rest[at..].starts_with("/*"))
                && rest[..at].chars().next_back().is_none_or(char::is_whitespace)
        };
        let mut marks = rest.match_indices(['\n', '\r', '#', '/']);
        let end = marks.find(|(at, mark)| *mark != "/" || is_comment(*at)).map_or(rest.len(), |(at, _)| at);

        let (line, tail) = rest.split_at(end);
        lines.extend(Some(line).filter(|line| !line.trim().is_empty()));
        rest = match tail.strip_prefix("/*") {
            Some(comment) => comment.split_once("*/").ok_or("a comment begins with /* and has no end")?.1,
            None => tail.split_once(['\n', '\r']).unwrap_or_default().1,
        };
    }
    Ok(lines)
}

/// The entries of a line such as `node[01-04], me@login slots=8`, each as `HOST:PORT` and its tag. `port` is for hosts that have none.
pub(super) fn entries(line: &str, port: u16) -> Result<Vec<String>, String> {
    // Open MPI allows blanks around `=`.
    let line = line.split('=').map(str::trim).collect::<Vec<_>>().join("=");
    let (mut entries, mut rest) = (Vec::new(), host_of_rank(&line).unwrap_or(&line));
    while let Some((hosts, tag)) = next_item(&mut rest) {
        if tag.len() > MAX_TAG {
            return Err(format!("a tag has more than {MAX_TAG} bytes"));
        }
        // Slurm's host file repeats a host with `*COUNT`.
        let hosts = hosts.split_once('*').filter(|(_, count)| is_number(count)).map_or(hosts, |(hosts, _)| hosts);

        for host in expand(without_user(hosts)?, MAX_ENTRIES - entries.len())? {
            entries.push(with_port(&host, tag, port)?);
        }
    }
    Ok(entries)
}

/// The host in a line of Open MPI's rank file, such as `rank 0=node1 slot=1:0-2`, which `mpirun` also takes as a host file.
fn host_of_rank(line: &str) -> Option<&str> {
    let (rank, rest) = line.strip_prefix("rank")?.strip_prefix(char::is_whitespace)?.split_once('=')?;
    rest.split_whitespace().next().filter(|_| is_number(rank.trim()))
}

/// Takes the first hosts and their tag from `rest`. A comma within a tag ends it only if a blank and a host follow.
fn next_item<'a>(rest: &mut &'a str) -> Option<(&'a str, &'a str)> {
    let is_separator = |letter: char| letter == ',' || letter.is_whitespace();
    let text = rest.trim_start_matches(is_separator);
    let mut is_in_brackets = false;
    let end = text.find(|letter| {
        is_in_brackets = (is_in_brackets || letter == '[') && letter != ']';
        is_separator(letter) && !is_in_brackets
    });
    let (hosts, tail) = text.split_at(end.unwrap_or(text.len()));

    let ends_tag = |at: &usize| {
        let after = &tail[at + 1..];
        let is_host = || after.split_whitespace().next().and_then(|word| possible_host(word, false)).is_some();
        tail[..*at].trim_end().is_empty() || (after.starts_with(char::is_whitespace) && is_host())
    };
    let end = tail.match_indices(',').map(|(at, _)| at).find(ends_tag);
    let (tag, tail) = tail.split_at(end.unwrap_or(tail.len()));
    *rest = tail;
    (!hosts.is_empty()).then_some((hosts, tag.trim_end()))
}

/// Open MPI's `USER@HOST` names the account for ssh, which an agent does not need.
fn without_user(hosts: &str) -> Result<&str, String> {
    let is_user = |user: &str| !user.is_empty() && !user.contains([':', '/', '[']);
    let host = hosts.split_once('@').filter(|(user, _)| is_user(user)).map_or(hosts, |(_, host)| host);

    // Open MPI excludes a host with `^`, and refers to those of its allocation with `+n0` or `+e`.
    if [hosts, host].iter().any(|text| text.starts_with(['^', '+'])) {
        return Err(format!("{hosts} has a meaning only for mpirun: list just the hosts to test, by their names"));
    }
    if host.is_empty() || host.contains('@') {
        return Err("an entry with @ must be USER@HOST".to_owned());
    }
    Ok(host)
}

/// The items of `list://`, in which a comma also ends a tag.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    let mut is_in_brackets = false;
    list.split(move |letter| {
        is_in_brackets = (is_in_brackets || letter == '[') && letter != ']';
        letter == ',' && !is_in_brackets
    })
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The names that `rack[1-2]-n[07,09]` stands for. Brackets with a colon hold an IPv6 address.
fn expand(pattern: &str, limit: usize) -> Result<Vec<String>, String> {
    let too_many = || format!("there are more than {MAX_ENTRIES} hosts");
    let too_long = || format!("an address has more than {MAX_ADDRESS} bytes");
    let mut names = vec![String::new()];
    let mut rest = pattern;

    while let Some((text, (ranges, tail))) =
        rest.split_once('[').and_then(|(text, it)| Some((text, it.split_once(']')?)))
    {
        if ranges.contains(':') {
            break;
        }

        let mut numbers = Vec::new();
        for range in ranges.split(',').map(str::trim) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let parse = |text: &str| text.parse::<usize>().ok().filter(|_| is_number(text));
            let bounds = parse(first).zip(parse(last)).filter(|(first, last)| first <= last);
            let (from, to) = bounds.ok_or_else(|| format!("[{ranges}] is not a list of ranges"))?;
            if names[0].len() + text.len() + first.len() > MAX_ADDRESS {
                return Err(too_long());
            }
            if (to - from).saturating_add(numbers.len()) >= limit / names.len() {
                return Err(too_many());
            }
            numbers.extend((from..=to).map(|number| format!("{number:0width$}", width = first.len())));
        }

        names =
            names.iter().flat_map(|name| numbers.iter().map(move |number| format!("{name}{text}{number}"))).collect();
        rest = tail;
    }

    if rest.contains(char::is_whitespace) {
        return Err(format!("{pattern} has a blank within an address, or lacks a ]"));
    }
    if names.len() > limit {
        return Err(too_many());
    }
    if names[0].len() + rest.len() > MAX_ADDRESS {
        return Err(too_long());
    }
    Ok(names.into_iter().map(|name| name + rest).collect())
}

fn with_port(host: &str, tag: &str, port: u16) -> Result<String, String> {
    let is_ipv6 = host.parse::<std::net::Ipv6Addr>().is_ok();
    let has_port = !is_ipv6 && host.contains(':') && !host.ends_with(']');

    // A host that was taken for a tag would go untested.
    if let Some(other) = tag.split_whitespace().find_map(|word| possible_host(word, has_port)) {
        return Err(format!(
            "{other} follows {host}: give each host an entry of its own, and write tags as NAME=VALUE"
        ));
    }
    if has_port {
        return Ok(format!("{host}{tag}"));
    }
    Ok(if is_ipv6 { format!("[{host}]:{port}{tag}") } else { format!("{host}:{port}{tag}") })
}

/// The part of a tag's word that is neither a setting, a weight nor a partition. A channel's entry, which `has_port`, may also have a
/// list of plain names as a value, as in `zones=a,b`.
fn possible_host(word: &str, has_port: bool) -> Option<&str> {
    let is_name = |text: &str| text.starts_with(char::is_alphabetic) && !text.contains(['.', ':', '[']);
    if has_port && word.split_once('=').is_some_and(|(_, values)| values.split(',').all(is_name)) {
        return None;
    }
    word.split(',').find(|part| !part.is_empty() && !part.contains('=') && !part.split('/').all(is_number))
}

/// The name that an entry has as a further value of a tag, although its writer may have meant a host.
pub(super) fn doubtful_value(entry: &str) -> Option<&str> {
    entry.split_whitespace().skip(1).find_map(|word| possible_host(word, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_could_be_a_host_is_pointed_out() {
        assert_eq!(doubtful_value("a:7472 zone=x,b"), Some("b"));
        assert_eq!(doubtful_value("a:7472 2/8 zone=x gpus=0,1"), None);
    }

    #[test]
    fn lines_of_slurm_and_mpi_are_read() {
        for (line, expected) in [
            ("node1", "node1:7"),
            (" node1 slots=8 max_slots=8", "node1:7 slots=8 max_slots=8"),
            ("node1:8000 zones=a,b", "node1:8000 zones=a,b"),
            ("node1:8000 2/8 gpus=0,1", "node1:8000 2/8 gpus=0,1"),
            ("node1*4,node2", "node1:7|node2:7"),
            ("r[1-2]n[09-10],login", "r1n09:7|r1n10:7|r2n09:7|r2n10:7|login:7"),
            ("n[1,3]:8000", "n1:8000|n3:8000"),
            ("fd00::1,[fd00::2],tcp://[fd00::3]:8000", "[fd00::1]:7|[fd00::2]:7|tcp://[fd00::3]:8000"),
            ("me@node1 slots=8", "node1:7 slots=8"),
            ("a.b@n[1-2]*4,me@fd00::1,me@10.0.0.1:8000", "n1:7|n2:7|[fd00::1]:7|10.0.0.1:8000"),
            ("node1, node2 ,node3 ,\tnode4,", "node1:7|node2:7|node3:7|node4:7"),
            ("n[1, 3-4], login", "n1:7|n3:7|n4:7|login:7"),
            ("a slots=8, me@b slots = 4 , c", "a:7 slots=8|b:7 slots=4|c:7"),
            ("a gpus=0, 1, zone=x", "a:7 gpus=0, 1, zone=x"),
            ("rank 0 = me@node1 slot=1:0-2", "node1:7"),
            ("", ""),
        ] {
            assert_eq!(entries(line, 7).map(|all| all.join("|")).as_deref(), Ok(expected));
        }

        for line in
            ["node1 node2", "n[2-1]", "n[a]", "n[]", "n[0-10000]", "n[0-99][0-100]", "n[0-18446744073709551615]"]
        {
            assert!(entries(line, 7).is_err(), "{line}");
        }
        for line in ["a slots=8,b slots=8", "a:7472 b", "a:7472 slots=8,b", "a rack=x,b", "a:1 rack=x,b:1 w=2"] {
            assert!(entries(line, 7).is_err_and(|error| error.starts_with('b')), "{line}");
        }
        for line in ["me@", "@a", "me@you@a", "me:secret@a", "^a", "me@^a", "^me@a", "+n0", "n[1, 2"] {
            assert!(entries(line, 7).is_err_and(|error| !error.contains("secret")), "{line}");
        }
        for line in ["n".repeat(600), "[1]".repeat(600), format!("n {}", "a=b ".repeat(2000))] {
            assert!(entries(&line, 7).is_err_and(|error| error.contains("bytes")));
        }
        let scattered: Vec<_> = (0..4000).map(|number| (2 * number).to_string()).collect();
        assert_eq!(entries(&format!("n[{}]", scattered.join(",")), 7).map(|all| all.len()), Ok(4000));
        assert_eq!(entries("n[0-99][0-99]", 7).map(|all| all.len()), Ok(MAX_ENTRIES));
    }

    #[test]
    fn comments_of_open_mpi_are_left_out() {
        let text = "\u{feff}a # b /* c\r\n// d\ntcp://e:1 2/8 // f\rg /* h\n# i */ j\n";
        assert_eq!(lines(text), Ok(vec!["a ", "tcp://e:1 2/8 ", "g ", " j"]));
        assert!(lines("a\n/* b\nc").is_err());
    }

    #[test]
    fn any_line_gives_an_error_or_a_bounded_list() {
        let pieces =
            ["n", "é", "[", "]", ",", "-", ":", "*", " ", "=", "@", "/", "#", "0", "7", "99", "[1-9]", "[0-20]"];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let line: String = (0..random.usize(..10)).filter_map(|_| random.choice(pieces)).collect();
            assert!(lines(&line).iter().flatten().all(|part| !part.contains('#')), "{line}");
            let all = entries(&line, 7).unwrap_or_default();
            assert!(all.len() <= MAX_ENTRIES && all.iter().all(|entry| entry.contains(':')), "{line}");
        }
    }
}

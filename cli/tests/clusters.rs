//! The commands that take the name of a cluster.

mod util;

use util::{Server, json, lines, number, run, run_with, stderr, stdout};

const PROTO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/proto/perf.proto");

#[test]
fn call_and_press_take_the_name_of_a_cluster() {
    let (servers, folder) = ([(); 2].map(|()| Server::start("tcp://127.0.0.1:0")), tempfile::tempdir().unwrap());
    let (file, [a, b]) = (folder.path().join("servers"), servers.each_ref().map(|server| &server.address));
    let names = [format!("file://{}", file.display()), format!("list://{a},{b}"), format!("dns://{a}")];
    let call =
        |name| run(&["call", name, "Perf/Echo", "--proto", PROTO, "--data", r#"{"payload": "AQID"}"#, "-t", "30"]);
    let output = call(&names[0]);
    assert!(output.status.code() == Some(3) && stderr(&output).contains("No such file"), "{}", stderr(&output));
    std::fs::write(&file, format!("{a}\n{b}\n")).unwrap();
    for name in &names {
        assert!(lines(&call(name)).concat().contains("AQID"));
    }
    let output =
        run(&["press", &names[0], "--rate", "200", "--seconds", "0.5", "--conns", "2", "--timeout", "30", "--json"]);
    assert_eq!(number(&json(&output)[0], "count"), 100.0);
    assert!(stderr(&output).contains("has 2 servers"), "{}", stderr(&output));
    assert_eq!(call("list://no-port").status.code(), Some(2));
}

#[test]
fn servers_names_each_typo_and_fails() {
    let (server, folder) = (Server::start("tcp://127.0.0.1:0"), tempfile::tempdir().unwrap());
    let (file, a) = (folder.path().join("servers"), &server.address);
    let name = format!("file://{}", file.display());
    std::fs::write(
        &file,
        format!("{a},\r\n{a}\r\n\r\n127.0.0.1 29003\n{a} w=5,zone=b\n{a} w=0.5\n{a} 5 zone=b\n{a} weight=5"),
    )
    .unwrap();
    let output = run(&["servers", &name, "--json", "--timeout", "30"]);
    let said = stderr(&output);
    let named: Vec<_> = (1..=8).filter(|line| said.contains(&format!("servers: line {line}: "))).collect();
    assert_eq!(
        (output.status.code(), named, stdout(&output).lines().count()),
        (Some(1), vec![1, 4, 5, 6, 7, 8], 3),
        "{said}"
    );
    assert!(said.contains("write w=5") && said.contains("6 entries"), "{said}");

    for list in [format!("list://{a} b:8000"), format!("list://{a}\n{a}"), format!("list://{a},b")] {
        let output = run_with(&["servers", &list, "--timeout", "30"], &[("RUST_LOG", "off")]);
        assert_eq!(output.status.code(), Some(1), "{list}: {}", stderr(&output));
    }
    // These are unusual, but mean what they say.
    let output = run(&["servers", &format!("list://{a} 0,{a} 20261225,{a} rack:7"), "--timeout", "30"]);
    let said = stderr(&output);
    assert!(output.status.success() && said.contains("the weight 0") && said.contains("unusually high"), "{said}");
}

#[test]
fn no_command_prints_a_password() {
    // This listener is no name service, and never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let host = silent.local_addr().unwrap();
    for login in
        ["etcd://me:sesame@", "etcd+https://me:sesame@", "etcdx://me:sesame x@", "me:sesame@", "consul://sesame@"]
    {
        let name = &*format!("{login}{host}/store?token=sesame");
        for args in [
            &["servers", name, "--timeout", "0.2", "-vvv"][..],
            &["call", name, "Perf/Echo", "--proto", PROTO, "--timeout", "0.2"],
            &["press", name, "--rate", "10", "--timeout", "0.2"],
            &["perf", "client", "--addr", name],
            &[name],
        ] {
            let output = run(args);
            let said = stderr(&output) + &stdout(&output);
            assert!(!output.status.success() && !said.is_empty() && !said.contains("sesame"), "{args:?}: {said}");
        }
    }
}

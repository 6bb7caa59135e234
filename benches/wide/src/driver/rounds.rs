//! Lets the sides of each row take turns, and turns their figures into comparisons.

use measure::{Case, Figures, Rounds};

use super::{
    family::Side,
    lab::{CPU, Lab, P99, RATE},
    report::{Comparison, Ratios},
    rows::Row,
};

/// One side of the row with this index. It is the peer if `ours` is `None`.
#[derive(Clone, PartialEq)]
struct Run {
    row: usize,
    ours: Option<Side>,
}

/// Measures each row `count` times, and returns one comparison for each of our sides.
pub(super) fn compare(lab: &Lab, rows: &[Row], count: usize) -> Vec<Comparison> {
    let mut cases: Vec<Case<Run>> = rows.iter().enumerate().map(|(index, row)| case(index, row)).collect();
    let mut peers: Vec<Vec<Side>> = rows.iter().map(|row| row.family.peers()).collect();
    Rounds::new(count).run(&mut cases, |rounds, name, run| {
        let row = &rows[run.row];
        let (side, result) = match run.ours {
            Some(side) => (side, lab.measure(side.plan, row.workload)),
            None => measure_peer(lab, row, &mut peers[run.row]),
        };
        let outcome = result.as_ref().map_or_else(String::clone, |it| format!("{}/s", measure::rate_name(it[RATE])));
        eprintln!("{}: {name}, {}: {outcome}", rounds.progress(), side.name);
        result.map_err(|error| format!("{}: {error}", side.name))
    });

    let mut comparisons = Vec::new();
    for (case, forms) in cases.iter().zip(peers) {
        let (peer, ours) = case.sides.split_last().expect("each case ends with its peer");
        comparisons.extend(ours.iter().map(|side| Comparison {
            row: case.name.clone(),
            ours: side.name.clone(),
            peer: forms[0].name.to_owned(),
            outcome: match side.error().or_else(|| peer.error()) {
                Some(error) => Err(error.to_owned()),
                None => ratios(side, peer).ok_or_else(|| "no call was counted".to_owned()),
            },
        }));
    }
    comparisons
}

fn case(index: usize, row: &Row) -> Case<Run> {
    let add = |case: Case<Run>, side: Side| case.with(side.name, Run { row: index, ours: Some(side) });
    row.family.ours().into_iter().fold(Case::new(&row.name, 1), add).with("peer", Run { row: index, ours: None })
}

/// Measures each of the peer's `forms`, and keeps only the fastest for later rounds. If one fails, the peer has failed.
fn measure_peer(lab: &Lab, row: &Row, forms: &mut Vec<Side>) -> (Side, Result<Figures, String>) {
    let mut measured = Vec::new();
    for &form in forms.iter() {
        match lab.measure(form.plan, row.workload) {
            Ok(figures) => measured.push((form, figures)),
            Err(error) => return (form, Err(error)),
        }
    }
    let fastest = measured.into_iter().max_by(|(_, a), (_, b)| a[RATE].total_cmp(&b[RATE]));
    let (form, figures) = fastest.expect("each family has a peer");
    *forms = vec![form];
    (form, Ok(figures))
}

fn ratios(ours: &measure::Side<Run>, peer: &measure::Side<Run>) -> Option<Ratios> {
    let rates = ours.ratios(peer, RATE);
    Some(Ratios {
        rate: rates.median()?,
        range: rates.range()?,
        our_rate: ours.sample(RATE).median()?,
        peer_rate: peer.sample(RATE).median()?,
        p99: ours.ratios(peer, P99).median()?,
        cpu: ours.ratios(peer, CPU).median()?,
    })
}

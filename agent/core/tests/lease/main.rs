//! Model-checks the lease protocol. Safety: two attempts of a run never overlap, and a stale attempt writes nothing.
//! Liveness: the run ends once faults stop.

mod model;
mod search;

use model::{RULES, Rule, World};

fn search(without: Option<Rule>) -> (search::StateGraph<World>, Option<String>) {
    search::search(
        model::initial_state(),
        |world| model::next(world, without),
        |world| world.alive() > 1 || world.is_overwritten,
    )
}

#[test]
fn lease_protocol_never_breaks_an_invariant_or_gets_stuck() {
    let (graph, counterexample) = search(None);
    assert_eq!(
        counterexample,
        None,
        "{}",
        counterexample.as_deref().unwrap_or_default()
    );
    let stuck = graph.stuck(World::is_ended);
    assert_eq!(stuck, None, "{}", stuck.as_deref().unwrap_or_default());
    println!("{{\"lease_protocol_states\":{}}}", graph.count());
}

#[test]
fn protocol_fails_if_any_rule_is_removed() {
    for rule in RULES {
        let (_, counterexample) = search(Some(rule));
        let trace = counterexample.unwrap_or_else(|| panic!("no counterexample without {rule:?}"));
        println!("without {rule:?}:\n{trace}\n");
    }
}

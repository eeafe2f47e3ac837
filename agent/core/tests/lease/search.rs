//! Breadth-first search of a model's state space, which yields the shortest counterexample.
//!
//! `stateright` does not fit: its `eventually` only works on acyclic graphs, and resending lost messages forms cycles.
//! It also depends on a web server.

use std::collections::{HashMap, VecDeque};
use std::fmt::Debug;
use std::hash::Hash;

/// A transition: its description, whether it is a fault, and the resulting state.
pub type Step<S> = (&'static str, bool, S);

/// All reachable states and their transitions.
pub struct StateGraph<S> {
    states: Vec<S>,
    /// Parent of each state, and the step taken from it.
    parents: Vec<Option<(usize, &'static str)>>,
    /// Predecessors of each state over fault-free steps.
    predecessors: Vec<Vec<u32>>,
}

/// Explores all reachable states, stopping at the first violation with its trace.
pub fn search<S: Copy + Eq + Hash + Debug>(
    first: S,
    next: impl Fn(&S) -> Vec<Step<S>>,
    is_violation: impl Fn(&S) -> bool,
) -> (StateGraph<S>, Option<String>) {
    let mut graph = StateGraph {
        states: vec![first],
        parents: vec![None],
        predecessors: vec![Vec::new()],
    };
    let mut visited = HashMap::from([(first, 0)]);
    let mut queue = VecDeque::from([0]);
    while let Some(index) = queue.pop_front() {
        let state = graph.states[index];
        if is_violation(&state) {
            let trace = graph.trace(index);
            return (graph, Some(trace));
        }
        for (step, is_fault, after) in next(&state) {
            let new = graph.states.len();
            let to = *visited.entry(after).or_insert(new);
            if to == new {
                graph.states.push(after);
                graph.parents.push(Some((index, step)));
                graph.predecessors.push(Vec::new());
                queue.push_back(new);
            }
            if !is_fault {
                graph.predecessors[to].push(u32::try_from(index).expect("fewer states than 2^32"));
            }
        }
    }
    (graph, None)
}

impl<S: Copy + Debug> StateGraph<S> {
    pub fn count(&self) -> usize {
        self.states.len()
    }

    /// Returns a trace to a state that cannot reach the goal without a fault, if there is one.
    pub fn stuck(&self, is_goal: impl Fn(&S) -> bool) -> Option<String> {
        let mut reaches_goal: Vec<bool> = self.states.iter().map(is_goal).collect();
        let mut queue: Vec<usize> = (0..reaches_goal.len())
            .filter(|at| reaches_goal[*at])
            .collect();
        while let Some(index) = queue.pop() {
            for previous in self.predecessors[index]
                .iter()
                .map(|previous| *previous as usize)
            {
                if !std::mem::replace(&mut reaches_goal[previous], true) {
                    queue.push(previous);
                }
            }
        }
        let first = reaches_goal.iter().position(|reaches_goal| !reaches_goal)?;
        Some(self.trace(first))
    }

    fn trace(&self, mut index: usize) -> String {
        let mut lines = vec![format!("{:?}", self.states[index])];
        while let Some((previous, step)) = self.parents[index] {
            lines.push(step.to_owned());
            index = previous;
        }
        lines.reverse();
        lines.join("\n")
    }
}

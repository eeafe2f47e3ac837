//! Every state that a model can reach, breadth first, so that what is found is told in the fewest steps.
//!
//! Own lines and not `stateright`: its `eventually` holds on graphs without cycles only, and messages
//! that are lost and sent again are a cycle; it brings a web server besides.

use std::collections::{HashMap, VecDeque};
use std::fmt::Debug;
use std::hash::Hash;

/// What can happen next: in words, whether it is a fault, and what comes of it.
pub type Step<S> = (&'static str, bool, S);

/// All that was reached, and how.
pub struct StateGraph<S> {
    states: Vec<S>,
    /// The state before, and the step from there.
    parents: Vec<Option<(usize, &'static str)>>,
    /// Who leads here without a fault.
    predecessors: Vec<Vec<u32>>,
}

/// Follows every step from `first`, to the end or to the first state that is `wrong`.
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
    /// How many states there are.
    pub fn count(&self) -> usize {
        self.states.len()
    }

    /// A state from which no way without a fault leads to one that is `good`, if there is any.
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

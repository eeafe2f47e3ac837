//! Reachability and cycles in a directed graph of names.

use std::collections::{BTreeMap, BTreeSet};

/// A directed graph. Each edge has labels that explain it, such as the imported names.
#[derive(Default)]
pub struct Graph<'a> {
    edges: BTreeMap<&'a str, BTreeMap<&'a str, BTreeSet<&'a str>>>,
}

impl<'a> Graph<'a> {
    /// Adds an edge, unless it leads from a node to itself.
    pub fn add(&mut self, from: &'a str, to: &'a str, label: &'a str) {
        if from != to {
            let edges = self.edges.entry(from).or_default();
            edges.entry(to).or_default().insert(label);
        }
    }

    /// Returns the nodes reachable from `start` through at least one edge.
    pub fn reachable(&self, start: &'a str) -> BTreeSet<&'a str> {
        let mut reached = BTreeSet::new();
        let mut pending = vec![start];
        while let Some(node) = pending.pop() {
            let next = self.edges.get(node).into_iter().flat_map(BTreeMap::keys);
            pending.extend(next.copied().filter(|next| reached.insert(*next)));
        }
        reached
    }

    /// Describes each strongly connected component, with one line per edge.
    pub fn cycles(&self) -> Vec<String> {
        let nodes = self.edges.keys();
        let reachable: BTreeMap<_, _> = nodes.map(|&node| (node, self.reachable(node))).collect();
        // Group cycles by their set of reachable nodes, which identifies a strongly connected component.
        let mut components = BTreeMap::<_, String>::new();
        for (from, edges) in &self.edges {
            for (to, labels) in edges {
                if let Some(nodes) = reachable.get(to).filter(|nodes| nodes.contains(from)) {
                    let text = components.entry(nodes).or_insert("cycle:".to_owned());
                    *text += &format!("\n    {from} -> {to} {labels:?}");
                }
            }
        }
        components.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Graph;

    fn cycles(edges: &str) -> Vec<String> {
        let mut graph = Graph::default();
        for edge in edges.split(' ') {
            graph.add(&edge[..1], &edge[1..], "X");
        }
        graph.cycles()
    }

    #[test]
    fn two_paths_to_one_node_and_self_edges_are_not_cycles() {
        assert!(cycles("ab ac bd cd dd").is_empty());
    }

    #[test]
    fn reports_each_cycle_without_the_edges_between_cycles() {
        let found = cycles("ab ba bc cd de ef fd");
        assert_eq!(found.len(), 2);
        assert_eq!(found[0], "cycle:\n    a -> b {\"X\"}\n    b -> a {\"X\"}");
        assert_eq!(found[1].matches("->").count(), 3);
    }
}

//! Tests placement on a sample of the public openb GPU trace, the line protocol, and trace validation.

use super::{Pods, Replay, TraceError, read_nodes, read_pods};
use std::fmt::Write as _;

const NODES: &str = include_str!("../../fixtures/openb-cut/nodes.csv");
const PODS: &str = include_str!("../../fixtures/openb-cut/pods.csv");
const ORDER: &str = include_str!("../../fixtures/openb-cut/order.txt");

fn replay(nodes: &str, pods: &str) -> Replay {
    let nodes = read_nodes(nodes.as_bytes()).expect("valid nodes");
    let pods = read_pods(pods.as_bytes(), &nodes).expect("valid pods");
    Replay::new(nodes, pods)
}

fn pods(nodes: &str, pods: &str) -> Result<Pods, TraceError> {
    read_pods(pods.as_bytes(), &read_nodes(nodes.as_bytes())?)
}

/// Snapshots the allocation at each load level, to catch changes of the placement policy.
#[test]
fn placement_of_openb_trace_sample_matches_snapshot() {
    let mut replay = replay(NODES, PODS);
    let mut curve = String::new();
    let mut next_load = 80.0;
    for pod in ORDER.lines() {
        replay.decide(pod).expect("pod should be listed");
        let stats = replay.stats();
        if stats.arrived_percent() >= next_load {
            writeln!(
                curve,
                "{next_load} % arrived: {:.1} % allocated, {} of {} refused",
                stats.allocated_percent(),
                stats.rejected,
                stats.arrivals
            )
            .expect("writing to a String cannot fail");
            next_load += 10.0;
        }
    }
    insta::assert_snapshot!(curve);
}

#[test]
fn placement_is_deterministic() {
    let decisions = || {
        let mut written = Vec::new();
        replay(NODES, PODS)
            .replay(ORDER.as_bytes(), &mut written)
            .expect("valid order");
        written
    };
    assert_eq!(decisions(), decisions());
}

const TWO_NODES: &str = "gpu,sn,model,memory_mib,cpu_milli,more\n\
                         2,Node_A,V100M16,2000,8000,x\n\
                         1,b,T4,1000,4000,\n";
const FOUR_PODS: &str = "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec\n\
                         whole,1000,100,2,1000,\n\
                         part,1000,100,1,460,V100M16|T4\n\
                         bare,1000,100,0,0,\n\
                         bound,1000,100,1,1000,V100\n";

#[test]
fn replies_to_each_pod_with_placement_or_lone_comma_if_rejected() {
    let mut output = Vec::new();
    replay(TWO_NODES, FOUR_PODS)
        .serve(
            "0,whole\n1,part\n\n2,bare\n3,bound\n4,whole\n".as_bytes(),
            &mut output,
        )
        .expect("valid arrivals");
    let output = String::from_utf8(output).expect("valid UTF-8");
    let lines: Vec<&str> = output.lines().collect();
    assert_eq!(lines[0], "Node_A,0:1000|1:1000");
    assert_eq!(lines[1], "b,0:460");
    assert!(lines[2] == "Node_A," || lines[2] == "b,", "{}", lines[2]);
    // `gpu_spec` matches exactly: V100 does not match V100M16.
    assert_eq!(lines[3..], [",", ","]);
}

#[test]
fn replies_before_reading_next_arrival() {
    use std::cell::RefCell;
    use std::io::{BufReader, Read, Write};
    use std::rc::Rc;

    struct Arrivals(Rc<RefCell<usize>>, usize);
    impl Read for Arrivals {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            assert_eq!(*self.0.borrow(), self.1, "read ahead of the reply");
            if self.1 == 3 {
                return Ok(0);
            }
            let line = format!("{},bare\n", self.1);
            self.1 += 1;
            buffer[..line.len()].copy_from_slice(line.as_bytes());
            Ok(line.len())
        }
    }
    struct ResponseCounter(Rc<RefCell<usize>>);
    impl Write for ResponseCounter {
        fn write(&mut self, written: &[u8]) -> std::io::Result<usize> {
            *self.0.borrow_mut() += written.iter().filter(|byte| **byte == b'\n').count();
            Ok(written.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let responses = Rc::new(RefCell::new(0));
    replay(TWO_NODES, FOUR_PODS)
        .serve(
            BufReader::new(Arrivals(responses.clone(), 0)),
            ResponseCounter(responses.clone()),
        )
        .expect("valid arrivals");
    assert_eq!(*responses.borrow(), 3);
}

#[test]
fn reports_each_kind_of_invalid_trace() {
    let header = "sn,cpu_milli,memory_mib,gpu,model\n";
    let table = [
        ("", "nodes has no column \"sn\""),
        (
            "sn,cpu_milli,memory_mib,gpu\n",
            "nodes has no column \"model\"",
        ),
        (header, "nodes has no rows"),
        (
            &format!("{header}a,-1,1,1,T4\n"),
            "line 2 of nodes: cpu_milli is \"-1\", and must be a whole number from 0 to 1000000000",
        ),
        (
            &format!("{header}a,1,1e9,1,T4\n"),
            "line 2 of nodes: memory_mib is \"1e9\", and must be a whole number from 0 to 1099511627776",
        ),
        (
            &format!("{header}a,1,1,5000,T4\n"),
            "line 2 of nodes: gpu is \"5000\", and must be a whole number from 0 to 1024",
        ),
        (
            &format!("{header}a,1,1,1,T4\na,1,1,1,T4\n"),
            "line 3 of nodes: duplicate name \"a\"",
        ),
        (
            &format!("{header},1,1,1,T4\n"),
            "line 2 of nodes: sn is \"\", and must be a name without commas, quotes or line breaks",
        ),
    ];
    for (nodes, expected) in table {
        let error = read_nodes(nodes.as_bytes()).err().expect("invalid nodes");
        assert_eq!(error.to_string(), expected);
    }
    let header = "name,cpu_milli,memory_mib,num_gpu,gpu_milli\n";
    let table = [
        ("name,num_gpu\n", "pods has no column \"cpu_milli\""),
        (header, "pods has no rows"),
        (
            &format!("{header}p,1,1,1,1001\n"),
            "line 2 of pods: gpu_milli is \"1001\", and must be a whole number from 0 to 1000",
        ),
        (
            &format!("{header}p,1,1,1,0\n"),
            "line 2 of pods: gpu_milli is \"0\", and must be from 1 to 1000 where num_gpu is not 0",
        ),
        (
            &format!("{header}p,1,1,99999999999999999999,1\n"),
            "line 2 of pods: num_gpu is \"99999999999999999999\", and must be a whole number from 0 to 1024",
        ),
        (
            &format!("{header}p,1,1,1,1\np,1,1,1,1\n"),
            "line 3 of pods: duplicate name \"p\"",
        ),
    ];
    for (listed, expected) in table {
        let error = pods(TWO_NODES, listed).err().expect("invalid pods");
        assert_eq!(error.to_string(), expected);
    }
    let ragged = pods(TWO_NODES, &format!("{header}p,1\n")).err();
    assert!(matches!(
        ragged,
        Some(TraceError::Unreadable { file: "pods", .. })
    ));
}

#[test]
fn reports_malformed_or_unknown_arrival() {
    let mut replay = replay(TWO_NODES, FOUR_PODS);
    let mut error = |arrivals: &str| {
        replay
            .serve(arrivals.as_bytes(), Vec::new())
            .expect_err("invalid arrival")
            .to_string()
    };
    assert_eq!(
        error("0,nobody\n"),
        "pod \"nobody\" not found in the pod list"
    );
    assert_eq!(
        error("\nwhole\n"),
        "line 2 of the arrivals is \"whole\", and must be <index>,<pod name>"
    );
}

//! The cost report covers exactly the period and the grouping that were requested.

use platform_e2e::Platform;

#[test]
fn adjacent_periods_add_up_and_grouping_by_month_prefers_a_tag_named_month() {
    let platform = Platform::start();
    let folder = platform.code("job", &[("train.sh", "sleep 0.1")]);
    let run = |tag: &str| {
        platform
            .cli_in(&folder, &["run", "--gpus", "1", "--tag", tag, "train.sh"])
            .expect(0);
    };
    let cost = |query: &str| platform.http().get(&format!("/v1/cost?{query}"));
    let gpu_us = |query: &str| cost(query)["total"]["gpu_us"].as_u64().unwrap();
    run("team=books");
    let first = cost("by=month");
    assert_eq!(first["rows"], cost("by=calendar:month")["rows"]);
    run("month=closing");

    let cut_us = &first["until_us"];
    let (before, after) = (
        gpu_us(&format!("until_us={cut_us}")),
        gpu_us(&format!("since_us={cut_us}")),
    );
    assert!(before > 0 && after > 0);
    assert_eq!(before + after, gpu_us("by=run"));
    assert_eq!(cost("by=month")["rows"], cost("by=tag:month")["rows"]);
    assert_eq!(
        cost("by=calendar:month")["rows"][0]["key"],
        first["rows"][0]["key"]
    );
}

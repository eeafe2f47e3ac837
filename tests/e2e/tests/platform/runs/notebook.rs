//! Notebook runs. The first run installs the notebook executor, so the test needs a package index.

use platform_e2e::Platform;

const NOTEBOOK: &str = r##"{
 "cells": [
  {"cell_type": "code", "execution_count": null, "id": "a", "metadata": {}, "outputs": [],
   "source": ["import engineersofai_platform as platform\n", "run = platform.training_run(name='notebook')\n", "run.log_metrics({'score': 0.5})\n", "print('six times seven is', 6 * 7)"]}
 ],
 "metadata": {"kernelspec": {"display_name": "Python 3", "language": "python", "name": "python3"}, "language_info": {"name": "python"}},
 "nbformat": 4, "nbformat_minor": 5
}"##;

#[test]
fn notebook_runs_unmodified_and_is_stored_as_artifact() {
    let platform = Platform::start();
    let folder = platform.code("notebook", &[("explore.ipynb", NOTEBOOK)]);
    let run = platform.cli_in(&folder, &["run", "--tag", "team=nlp", "explore.ipynb"]);
    assert!(run.expect(0).contains("six times seven is 42"), "{run:?}");
    let to = platform.folder().join("fetched");
    platform
        .cli(&[
            "artifacts",
            "download",
            "run-1",
            "--to",
            &to.display().to_string(),
        ])
        .expect(0);
    let listed = platform.cli(&["artifacts", "list", "run-1", "--json"]);
    assert!(listed.expect(0).contains(".ipynb"), "{listed:?}");
}

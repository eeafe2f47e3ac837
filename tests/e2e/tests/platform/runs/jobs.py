"""The tests that jobs.rs runs, in a project folder and logged in to a platform."""

import contextlib
import inspect
import io
import pickle
import re
import subprocess
import unittest
from datetime import timedelta
from pathlib import Path
from unittest import mock

import engineersofai_platform as platform
from engineersofai_platform._jobs import options, program

Path("platform.toml").write_text("gpus = 0\n[tags]\nteam = 'nlp'\n")
Path("train.py").write_text("""
import sys
import engineersofai_platform as platform
with platform.training_run(params={"rate": float(sys.argv[1])}) as run:
    run.log_metrics({"loss": 1 / float(sys.argv[1])})
open("result.txt", "w").write(sys.argv[1])
print("trained \\u2713")
""")


class Jobs(unittest.TestCase):
    def test_keywords_cover_the_flags_of_platform_run(self):
        text = subprocess.check_output([program.path(), "run", "--help"], encoding="utf-8")
        flags = set(re.findall(r"^ {2,6}(?:-\w, )?(--[a-z-]+)", text.partition("Global options:")[0], re.M))
        of_runs = set(map(options.flag_of, options.RunOptions.__annotations__))
        of_sweeps = set(map(options.flag_of, inspect.signature(platform.sweep).parameters))
        self.assertEqual(of_runs - flags, set())
        renamed, omitted = {"--sweep", "--sweep-mode", "--sweep-metric"}, {"--array", "--detach", "--dev", "--dry-run"}
        self.assertEqual(flags - of_runs - of_sweeps - {"--help"}, renamed | omitted)

    def test_results_are_complete_after_wait(self):
        job = platform.submit(Path("train.py"), [4], gpus=0.5, priority=-5, time_limit=timedelta(hours=1)).wait()
        self.assertEqual([file.read_text() for file in job.artifacts() if file.path.endswith("result.txt")], ["4"])
        self.assertEqual((job.status, job.exit_code, job.params), ("succeeded", 0, {"rate": 4}))
        self.assertEqual(platform.job(job.id).metrics["loss"], 0.25)
        spec = job._view()["spec"]
        self.assertEqual((spec["gpu_share_milli"], spec["priority"], spec["time_limit_ms"]), (500, -5, 3_600_000))
        with contextlib.redirect_stdout(io.StringIO()) as followed:
            job.logs(follow=True)
        for log in (job.logs(), followed.getvalue()):
            self.assertIn("trained \u2713", log)

    def test_failure_without_tracking_calls_has_its_log_and_status(self):
        job = platform.submit(["sh", "-c", "echo no such column; exit 3"], name="<i>plain")
        with self.assertRaisesRegex(platform.JobFailed, "no such column"):
            job.wait()
        self.assertEqual(job.wait(check=False).exit_code, 3)
        listed = platform.runs(f"run = '{job}'")
        self.assertEqual([(run.status, run.name) for run in (job.run, *listed)], [("failed", "<i>plain")] * 2)
        for shown in (job, job.run, listed):
            self.assertIn("&lt;i&gt;plain", shown._repr_html_())

    def test_only_cancel_stops_a_job(self):
        job = platform.submit(["sleep", 600])
        held = platform.submit(["true"], after=job)
        with self.assertRaises(TimeoutError):
            job.wait(0)
        with self.assertRaises(KeyboardInterrupt), mock.patch("time.sleep", side_effect=KeyboardInterrupt):
            job.wait()
        self.assertFalse(job.done())
        self.assertEqual((held.status, held.run.status, held.metrics, held.logs()), ("held", "scheduled", {}, ""))
        job.cancel()
        self.assertEqual(job.wait().status, "cancelled")
        with self.assertRaises(platform.JobFailed):
            held.wait()

    def test_sweep_ranks_its_trials(self):
        sweep = platform.sweep(["train.py", "{lr}"], {"lr": [0, 1, 2]}, metric="loss:min")
        with self.assertRaisesRegex(platform.JobFailed, "ZeroDivisionError"):
            sweep.wait()
        self.assertEqual(platform.job(sweep.id).best.params["lr"], 2)
        with mock.patch("engineersofai_platform._reading.PAGE_RUNS", 2):
            trials = [(run.params["lr"], run.status) for run in sweep.trials]
        self.assertEqual(trials, [(2, "finished"), (1, "finished"), (0, "failed")])
        self.assertIn("2 succeeded, 1 failed", pickle.loads(pickle.dumps(sweep))._repr_html_())

    def test_sweep_keeps_strings_and_says_why_no_trial_was_stopped(self):
        sweep = platform.sweep(["train.py", "{v}"], {"v": ["1.10", "1.1"]}, metric="loss:min", early_stop=True).wait()
        self.assertEqual({run.params["v"] for run in sweep.trials}, {"1.10", "1.1"})
        self.assertIn(" 1.10 ", repr(sweep.trials))
        self.assertIn("no trial was stopped early: loss never got past step 0", sweep._view()["notice"])
        mixed = platform.sweep(["train.py", "{v}"], {"v": ["1.10", 2]}).wait(check=False)
        self.assertEqual({run.params["v"] for run in mixed.trials}, {1.1, 2})

    def test_run_without_tracking_calls_takes_notes_and_is_found_by_status(self):
        job = platform.submit(["true"]).wait()
        for text, code, note in [("-", 0, "piped"), ("- item", 0, "- item"), ("--remvoe", 2, "- item")]:
            done = subprocess.run([program.path(), "runs", "note", job.id, text], input=b"piped\n", check=False)
            self.assertEqual((done.returncode, platform.run(job.id).note), (code, note))
        self.assertNotIn("mlflow.note", platform.run(job.id)._repr_html_())
        for condition, count in [("= 'finished'", 1), ("!= 'finished'", 0), ("= 'failed'", 0), ("= 'unknown'", 1)]:
            self.assertEqual(len(platform.runs(f"run = '{job}' and status {condition}")), count, condition)
        self.assertIn(b"finished", subprocess.check_output([program.path(), "ps", "--where", f"run = '{job}'"]))

    def test_invalid_options_say_what_to_do(self):
        for given, advice in [
            ({"gpu": 1}, "did you mean gpus"),
            ({"time_limit": 60}, "for time_limit: .*add a unit: s, m, h or d$"),
            ({"no_keep": "no"}, "True or False"),
            ({"env": {"KEY": None}}, "expected text"),
            ({"args": "--fast"}, "expected a list"),
            ({"data": {"train": "./rows"}}, "platform data add"),
        ]:
            with self.subTest(given), self.assertRaisesRegex(platform.PlatformError, advice):
                platform.submit("train.py", **given)


unittest.main()

"""Saving a checkpoint when the platform stops a run."""

from __future__ import annotations

import signal

LOOPS = """
import time

with platform.training_run() as run:
    step = 0
    while True:
        if run.should_checkpoint():
            print("saves", flush=True)
            run.log_checkpoint(step=step)
        elif step == 0:
            print("trains", flush=True)
        step += 1
        run.log_metrics({"loss": 1.0 / step})
        time.sleep(0.001)
"""


def signal_and_wait(process, number=signal.SIGTERM):
    """Signals the process once it has started training. Returns its remaining output and its exit code."""
    assert process.stdout.readline() == "trains\n", process.stderr.read()
    process.send_signal(number)
    out, err = process.communicate(timeout=60)
    assert "Traceback" not in err, err
    return out, process.returncode


def test_sigterm_is_deferred_until_the_checkpoint_is_saved(script, store, online):
    out, code = signal_and_wait(script.start(LOOPS, **online))
    assert (out, code) == ("saves\n", -signal.SIGTERM)
    assert script.sync(store).returncode == 0
    (saved,) = store.records(kind="checkpoint")
    assert saved["step"] > 0


def test_sigterm_repeated_right_away_does_not_interrupt_the_checkpoint(script):
    code = LOOPS.replace('print("saves", flush=True)', 'os.kill(os.getpid(), 15); print("saves", flush=True)')
    assert signal_and_wait(script.start("import os" + code)) == ("saves\n", -signal.SIGTERM)


def test_sigterm_is_not_deferred_by_default(script):
    code = """
        import time

        with platform.training_run() as run:
            print("trains", flush=True)
            time.sleep(50)
        """
    assert signal_and_wait(script.start(code)) == ("", -signal.SIGTERM)


def test_training_continues_after_a_warning_signal(script):
    code = LOOPS.replace("run.log_checkpoint(step=step)", "run.log_checkpoint(step=step)\n            break")
    code += 'print("goes on", run.should_checkpoint())\n'
    process = script.start(code, PLATFORM_WARN_SIGNAL="SIGUSR1")
    assert signal_and_wait(process, signal.SIGUSR1) == ("saves\ngoes on False\n", 0)


def test_stop_right_after_a_warning_signal_saves_no_second_checkpoint(script):
    process = script.start(LOOPS, PLATFORM_WARN_SIGNAL="SIGUSR1")
    assert process.stdout.readline() == "trains\n", process.stderr.read()
    process.send_signal(signal.SIGUSR1)
    assert process.stdout.readline() == "saves\n"
    process.send_signal(signal.SIGTERM)
    out, err = process.communicate(timeout=60)
    assert (out, process.returncode) == ("", -signal.SIGTERM), err


def test_warning_signal_after_sigterm_does_not_interrupt_the_checkpoint(script):
    code = LOOPS.replace(
        'print("saves", flush=True)', 'os.kill(os.getpid(), signal.SIGUSR1); print("saves", flush=True)'
    )
    process = script.start("import os, signal" + code, PLATFORM_WARN_SIGNAL="SIGUSR1")
    assert signal_and_wait(process) == ("saves\n", -signal.SIGTERM)


def test_before_stop_callback_runs_between_training_steps_and_second_sigterm_exits(script):
    code = """
        import time

        def save():
            print("saves", whole, flush=True)
            run.log_checkpoint()
            print("has saved", flush=True)
            {more}

        with platform.training_run() as run:
            run.before_stop(save)
            print("trains", flush=True)
            while True:
                whole = False
                time.sleep(0.001)
                whole = True
                run.log_metrics({{"loss": 1.0}})
        """
    saves = "saves True\nhas saved\n"
    assert signal_and_wait(script.start(code.format(more=""))) == (saves, -signal.SIGTERM)
    again = "import os; time.sleep(1.1); os.kill(os.getpid(), 15); time.sleep(50)"
    assert signal_and_wait(script.start(code.format(more=again))) == (saves, -signal.SIGTERM)


def test_checkpoint_is_recorded_after_the_before_stop_callback(script, store, online):
    code = """
        import time

        with platform.training_run() as run:
            run.before_stop(lambda: print("saves", flush=True))
            print("trains", flush=True)
            while True:
                time.sleep(0.001)
                run.log_metrics({"loss": 1.0})
        """
    assert signal_and_wait(script.start(code, **online)) == ("saves\n", -signal.SIGTERM)
    assert script.sync(store).returncode == 0
    (saved,) = store.records(kind="checkpoint")
    assert saved["at_us"] > 0


def test_forked_children_still_exit_on_sigterm(script):
    code = """
        import multiprocessing
        import os
        import time

        # Pin to one CPU, so that the child gets the signal before it has run any code.
        os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
        with platform.training_run() as run:
            run.should_checkpoint()
            for _ in range(20):
                child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(50,))
                child.start()
                child.terminate()
                child.join(20)
                print(child.exitcode)
        """
    out, _ = script(code)
    assert out == "-15\n" * 20

"""System metrics cover the process tree on a laptop, and are left to the agent on the platform."""

import pytest


@pytest.mark.parametrize("lists_children", [True, False])
def test_usage_includes_child_processes_and_counts_shared_pages_once(script, lists_children):
    script(f"""
        import os, time
        from engineersofai_platform._tracking.system_metrics import System
        if not {lists_children}:
            os.path.exists = lambda path: False
        system = System()
        ready, release = os.pipe(), os.pipe()
        if not os.fork():
            os.close(release[1])
            if not os.fork():
                while time.process_time() < 0.5:
                    pass
                os._exit(0)
            os.wait()
            shared = b"x" * (100 << 20)
            if all(os.fork() for _ in range(3)):
                os.write(ready[1], b"!")
            os.read(release[0], 1)
            os._exit(0)
        os.read(ready[0], 1)
        start = system._at
        sample = system.sample()
        assert 100 < sample["system/memory_mib"] < 200, sample
        cpu_seconds = sample["system/cpu_percent"] / 100 * (system._at - start)
        assert cpu_seconds > 0.45, sample
    """)


def test_sdk_leaves_sampling_system_metrics_to_the_agent_on_a_node(script):
    script.spool.mkdir(parents=True)
    code = """
        from engineersofai_platform._tracking.system_metrics import System
        with platform.training_run(system_metrics_seconds=0):
            assert System().sample() == {}
    """
    script(
        code, PLATFORM_SENDER="agent", PLATFORM_RUN_ID="run-1", PLATFORM_SPOOL=script.spool, PLATFORM_SYSTEM_METRICS=5
    )
    assert (script.spool / "system-metrics").read_text() == "off"

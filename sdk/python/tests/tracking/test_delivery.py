"""Records arrive exactly once and in order, despite server and process failures."""

from __future__ import annotations

import hashlib
import json
import os
import signal

import pytest

POINTS = """
with platform.training_run(name="count") as run:
    for number in range({count}):
        run.log_metrics({{"number": number}})
"""


def numbers(store):
    return [value for _, value in store.series().get("number", [])]


def test_metrics_arrive_once_in_order_and_their_local_copy_is_deleted(script, store, online):
    _, err = script(POINTS.format(count=20_000), **online)
    assert numbers(store) == list(range(20_000))
    assert [step for step, _ in store.series()["number"]] == list(range(20_000))
    assert [record["k"] for record in store.records() if record["k"] != "points"] == ["open", "close"]
    assert script.leftovers() == [] and err == ""


@pytest.mark.parametrize("fault", ["drop_responses", "cut_before", "fail"])
def test_failed_requests_cause_no_loss_or_duplicates(script, store, online, fault):
    setattr(store, fault, 3)
    script(POINTS.format(count=5000), PLATFORM_DRAIN_SECONDS=20, **online)
    script.sync(store)
    assert getattr(store, fault) == 0
    assert numbers(store) == list(range(5000))
    assert script.leftovers() == []


def test_model_version_is_looked_up_after_a_lost_response(script, store, online):
    store.drop_responses = 1
    out, _ = script(
        """
        with platform.training_run() as run:
            print(run.register_model({"weights": [1]}, "dict-model", framework="pickle").version)
        """,
        **online,
    )
    assert out.strip() == "1" and len(store.models["dict-model"]) == 1


def test_slow_server_does_not_block_logging_and_close_times_out(script, store, online):
    store.delay.clear()
    out, err = script(
        """
        import socket
        from engineersofai_platform._tracking import engine

        # Disable socket timeouts, so that any call that waits for the server hangs and fails the test.
        socket.socket.settimeout = lambda self, seconds: None
        wait = engine.Sender.wait

        def reported(self, condition, seconds):
            arrived = wait(self, condition, seconds)
            print("gave up" if not arrived and seconds <= 1 else f"unexpected wait: {seconds} s, {arrived}")
            return arrived

        engine.Sender.wait = reported
        run = platform.training_run()
        for number in range(10_000):
            run.log_metrics({"number": number})
        print("logged")
        run.close()
        print("closed")
        """,
        PLATFORM_DRAIN_SECONDS=1,
        **online,
    )
    assert out.splitlines() == ["logged", "gave up", "closed"]
    assert "engineersofai_platform sync" in err
    store.delay.set()
    assert script.sync(store).returncode == 0
    assert numbers(store) == list(range(10_000))


def test_offline_run_is_saved_to_disk_and_sync_uploads_it_once(script, store):
    _, err = script(POINTS.format(count=100))
    assert err.count("no server configured") == 1 and "engineersofai_platform sync" in err
    first = script.sync(store)
    assert first.returncode == 0 and "records sent" in first.stdout
    assert script.leftovers() == []
    assert "nothing to send" in script.sync(store).stdout
    assert numbers(store) == list(range(100))


def test_local_dev_run_prints_a_hint_to_upload_with_platform_sync(script):
    _, err = script(POINTS.format(count=1), PLATFORM_RUN_ID="dev-0a1b2c3d")
    assert "send them with `platform sync`" in err


def test_unreachable_server_warns_once_and_does_not_block(script, store, online):
    store.close()
    _, err = script(
        """
        for name in ("one", "two", "three"):
            run = platform.training_run(name)
            run.log_metrics({"number": 1})
            run.close()
        """,
        # Allow an hour for delivery at exit, so that the test hangs if the script waits for the server.
        PLATFORM_DRAIN_SECONDS=3600,
        **online,
    )
    assert err.count("is unreachable") == 1
    assert err.count("engineersofai_platform sync") == 3


def test_invalid_token_warns_once_and_run_continues_offline(script, store, online):
    _, err = script(POINTS.format(count=10), **{**online, "PLATFORM_TOKEN": "wrong"})
    assert err.count("rejected the token") == 1 and "platform login" in err
    assert (
        script.module("engineersofai_platform", "sync", PLATFORM_URL=store.url, PLATFORM_TOKEN="wrong").returncode == 3
    )
    assert script.sync(store).returncode == 0 and numbers(store) == list(range(10))


def test_server_is_read_from_client_json_when_no_environment_variable_is_set(script, store, online):
    (script.folder / "home").mkdir()
    text = json.dumps({"url": store.url, "token": online["PLATFORM_TOKEN"]})
    (script.folder / "home" / "client.json").write_text(text)
    script(POINTS.format(count=3))
    assert numbers(store) == [0, 1, 2]


def test_a_process_killed_with_sigkill_keeps_what_it_had_flushed(script, store):
    process = script.start(
        """
        import os, time
        run = platform.training_run(name="victim")
        for number in range(3000):
            run.log_metrics({"number": number})
        run.log_params({"flushed": True})
        print("ready", flush=True)
        time.sleep(60)
        """
    )
    assert process.stdout.readline() == "ready\n"
    live = script.sync(store)
    assert live.returncode == 0 and numbers(store) == list(range(3000))
    assert store.records(kind="close") == [], "a live process is not ended by sync"
    process.send_signal(signal.SIGKILL)
    process.communicate()
    segment = next(script.spool.glob("*/w-*/0*.ndjson"))
    with segment.open("ab") as file:
        file.write(b'{"s":99,"k":"poi')
    assert script.sync(store).returncode == 0
    assert numbers(store) == list(range(3000))
    (close,) = store.records(kind="close")
    assert close["status"] == "failed" and "without closing" in close["error"]
    assert script.leftovers() == []


def test_records_marked_delivered_are_resent_if_server_lacks_them(script, store):
    script(POINTS.format(count=10))
    writer = next(script.spool.glob("*/w-*"))
    (writer / "watermark").write_text("2")
    assert script.sync(store).returncode == 0
    assert numbers(store) == list(range(10))


def test_invalid_record_is_reported_and_does_not_block_later_ones(script, store):
    script(POINTS.format(count=10))
    segment = next(script.spool.glob("*/w-*/0*.ndjson"))
    lines = segment.read_bytes().splitlines(keepends=True)
    lines[1:1] = [b'{"s":2,"k":"strange"}\n']
    lines = [
        line.replace(b'{"s":%d,' % index, b'{"s":%d,' % (index + 1)) if index > 1 else line
        for index, line in enumerate(lines)
    ]
    segment.write_bytes(b"".join(lines))
    result = script.sync(store)
    assert result.returncode == 1 and "unknown kind" in result.stderr
    assert numbers(store) == list(range(10))


@pytest.mark.parametrize("explanation", ["hidden", "foreign"])
def test_rejected_run_does_not_block_other_runs(script, store, online, explanation):
    foreign = "local-" + "0" * 26
    getattr(store, explanation).add(foreign)
    _, err = script(
        f"""
        with platform.training_run(resume={foreign!r}) as run:
            run.log_metrics({{"number": -1}})
        """
        + POINTS.format(count=10).replace("\n", "\n        "),
        **online,
    )
    assert err.count("rejected its records") == 1 and numbers(store) == list(range(10))
    result = script.sync(store)
    assert result.returncode == 1 and foreign in result.stderr
    assert any(path.startswith(foreign) for path in script.leftovers())


def test_local_record_files_are_split_by_size_and_deleted_once_delivered(script, store, online):
    script(
        """
        from engineersofai_platform._tracking import journal as _journal
        _journal.SEGMENT_BYTES = 20_000
        with platform.training_run() as run:
            for number in range(20_000):
                run.log_metrics({"number": number})
                if number % 1000 == 0:
                    run.log_params({"at": number})
        """
    )
    assert len(list(script.spool.glob("*/w-*/0*.ndjson"))) > 10
    script.sync(store)
    assert numbers(store) == list(range(20_000)) and script.leftovers() == []


def test_records_are_kept_in_memory_while_the_disk_is_full(script, store):
    out, err = script(
        """
        import errno, os, time
        run = platform.training_run()
        write = os.write
        def full(descriptor, content):
            if descriptor > 2:
                write(descriptor, content[:7])
                raise OSError(errno.ENOSPC, "no space")
            return write(descriptor, content)
        os.write = full
        for number in range(5000):
            run.log_metrics({"number": number})
        run.log_params({"during": 1})
        os.write = write
        run.log_metrics({"number": 5000})
        run.close()
        """
    )
    assert err.count("no space left on device") == 1 and "is writable again" in err
    script.sync(store)
    assert numbers(store) == list(range(5001))


def test_full_disk_reports_lost_records_above_the_buffer_limit(script):
    _, err = script(
        """
        import errno, os
        from engineersofai_platform._tracking import recorder
        recorder.MAX_PENDING_POINTS = 10_000
        run = platform.training_run()
        def full(descriptor, content):
            raise OSError(errno.ENOSPC, "no space")
        os.write = full
        for number in range(50_000):
            run.log_metrics({"number": number})
        run.close()
        """
    )
    assert "were lost because" in err and "PLATFORM_SPOOL" in err


def test_a_home_that_cannot_be_written_falls_back_to_the_temporary_folder(script, store):
    (script.folder / "home").write_text("a file where a folder should be")
    _, err = script(POINTS.format(count=5), TMPDIR=script.folder)
    assert "cannot write to" in err
    (spool,) = script.folder.glob("engineersofai-platform-*/spool")
    assert list(spool.glob("local-*/w-*/closed"))


def test_sdk_leaves_uploading_to_the_agent_when_running_on_a_node(script, store, online):
    spool = script.folder / "agent-spool"
    script(
        POINTS.format(count=5),
        PLATFORM_RUN_ID="run-17",
        PLATFORM_SPOOL=spool,
        PLATFORM_SENDER="agent",
        **online,
    )
    assert store.posts == 0
    (segment,) = spool.glob("run-17/w-*/00000001.ndjson")
    assert (segment.parent / "closed").exists()
    kinds = [json.loads(line)["k"] for line in segment.read_text().splitlines()]
    assert kinds == ["open", "points", "close"]


def test_register_model_on_a_node_gets_the_version_number_from_the_agent(script):
    spool = script.folder / "agent-spool"
    process = script.start(
        """
        with platform.training_run() as run:
            print(run.register_model([1], "list-model", framework="pickle").version)
        """,
        PLATFORM_RUN_ID="run-3",
        PLATFORM_SPOOL=spool,
        PLATFORM_SENDER="agent",
    )
    answered = False
    while process.poll() is None and not answered:
        for segment in spool.glob("run-3/w-*/00000001.ndjson"):
            for line in segment.read_text().splitlines():
                record = json.loads(line)
                if record["k"] == "model":
                    answer = {"sequence": record["s"], "model": "list-model", "version": 4}
                    (segment.parent / "results.ndjson").write_text(json.dumps(answer) + "\n")
                    answered = True
    assert process.communicate()[0].strip() == "4"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_forked_child_writes_its_own_record_file_and_does_not_close_the_run(script, store, online):
    script(
        """
        import os, sys
        run = platform.training_run()
        run.log_metrics({"parent": 1.0})
        child = os.fork()
        if child == 0:
            for number in range(100):
                run.log_metrics({"child": number})
            sys.exit(0)
        os.waitpid(child, 0)
        run.log_metrics({"parent": 2.0})
        run.close()
        """,
        **online,
    )
    script.sync(store)
    series = store.series()
    assert [value for _, value in series["parent"]] == [1.0, 2.0]
    assert [value for _, value in series["child"]] == list(range(100))
    assert len(store.runs()) == 1 and len(store.writers) == 2
    assert len(store.records(kind="close")) == 1


def test_multiprocessing_children_lose_no_records(script, store, online):
    script(
        """
        import multiprocessing

        def work(rank):
            for number in range(50):
                run.log_metrics({f"rank{rank}": number})

        if __name__ == "__main__":
            run = platform.training_run()
            context = multiprocessing.get_context("fork")
            children = [context.Process(target=work, args=(rank,)) for rank in range(3)]
            [child.start() for child in children]
            [child.join() for child in children]
            run.close()
        """,
        **online,
    )
    script.sync(store)
    series = store.series()
    for rank in range(3):
        assert [value for _, value in series[f"rank{rank}"]] == list(range(50))


def test_eight_threads_log_without_loss(script, store, online):
    script(
        """
        import threading
        with platform.training_run() as run:
            def work(name):
                for number in range(5000):
                    run.log_metrics({name: number, "shared": 1.0})
            threads = [threading.Thread(target=work, args=(f"t{place}",)) for place in range(8)]
            [thread.start() for thread in threads]
            [thread.join() for thread in threads]
        """,
        PLATFORM_DRAIN_SECONDS=20,
        **online,
    )
    series = store.series()
    for index in range(8):
        assert [value for _, value in series[f"t{index}"]] == list(range(5000))
    assert [step for step, _ in series["shared"]] == list(range(40_000))


def test_a_million_metric_values_are_delivered_in_bounded_memory(script, store, online):
    out, _ = script(
        """
        import resource
        with platform.training_run() as run:
            before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
            for number in range(1_000_000):
                run.log_metrics({"number": 0.5})
            print((resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) // 1024)
        """,
        PLATFORM_DRAIN_SECONDS=40,
        **online,
    )
    assert len(numbers(store)) == 1_000_000
    assert int(out) < 100, "MiB"


def test_corrupt_records_are_reported_and_later_ones_are_delivered(script, store):
    run = script.spool / ("local-" + "0" * 26)
    journal, files = run / "w-0123456789abcdef" / "00000001.ndjson", run / "files"
    journal.parent.mkdir(parents=True)
    files.mkdir()
    damaged, good = "a" * 64, hashlib.sha256(b"good").hexdigest()
    (files / damaged).write_bytes(b"other bytes")
    (files / good).write_bytes(b"good")
    artifact = '{{"s":{},"k":"artifact","path":"{}","sha256":"{}","size_bytes":1}}'
    lines = [
        '{"s":1,"k":"open","name":"n","tags":{},"parent":null,"started_us":1,"context":{}}',
        "garbage",
        '{"k":"tags","tags":{}}',
        artifact.format(2, "damaged", damaged),
        artifact.format(3, "good", good),
        "\0\0\0damaged",
        '{"s":5,"k":"tags","tags":{"a":"b"}}',
        '{"s":900,"k":"tags","tags":{"never":"b"}}',
        '{"s":6,"k":"close","status":"finished","error":null,"ended_us":2}',
    ]
    journal.write_text("\n".join(lines) + "\n")
    result = script.sync(store)
    assert result.returncode == 1, result.stderr
    kinds = [record["k"] for record in store.records()]
    assert kinds == ["open", "lost", "artifact", "lost", "tags", "close"]
    assert [record["s"] for record in store.records()] == [1, 2, 3, 4, 5, 6]
    assert good in store.blobs and damaged not in store.blobs
    for message in ("no sequence number: b'garbage'", "'damaged' was rejected", "records 4 to 4", "number 900"):
        assert result.stderr.count(message) == 1, (message, result.stderr)


def test_corrupt_last_sequence_number_does_not_hide_later_records(tmp_path, store):
    from fake_store import TOKEN

    from engineersofai_platform._client.transport import Client
    from engineersofai_platform._settings import Server
    from engineersofai_platform._tracking.upload import Uploader

    folder = tmp_path / ("local-" + "0" * 26) / "w-0123456789abcdef"
    folder.mkdir(parents=True)
    client = Client(Server(store.url, TOKEN))
    uploader = Uploader(str(folder))

    def delivered(segment, *sequences):
        with open(folder / f"{segment:08d}.ndjson", "a") as file:
            file.writelines(f'{{"s":{sequence},"k":"tags","tags":{{}}}}\n' for sequence in sequences)
        while uploader.step(client):
            pass
        return [(record["s"], record["k"]) for record in store.records()]

    retained = [(1, "tags"), (2, "tags"), (3, "tags")]
    assert delivered(1, 1, 2, 3, 400_000) == retained, "it waits"
    retained += [(4, "lost"), (5, "tags"), (6, "tags")]
    assert delivered(2, 5, 6) == retained
    assert uploader.rejected == 2, "the damaged line, and the record that stood in it"
    # A gap before the last line is reported only once the journal is closed.
    assert delivered(2, 8) == retained
    (folder / "closed").touch()
    assert delivered(2) == [*retained, (7, "lost"), (8, "tags")]
    client.close()


def test_folders_of_record_files_are_fsynced_before_the_first_write(tmp_path, monkeypatch):
    from engineersofai_platform._tracking import journal as _journal

    happened = []
    fsync, write = os.fsync, os.write
    index = lambda descriptor: os.path.relpath(os.readlink(f"/proc/self/fd/{descriptor}"), tmp_path)  # noqa: E731
    monkeypatch.setattr(os, "fsync", lambda descriptor: (happened.append(index(descriptor)), fsync(descriptor))[1])
    monkeypatch.setattr(
        os, "write", lambda descriptor, content: (happened.append("written"), write(descriptor, content))[1]
    )
    monkeypatch.setattr(_journal, "SEGMENT_BYTES", 10)
    journal = _journal.Journal(str(tmp_path / "spool"), "run-1")
    writer = f"spool/run-1/{journal.writer}"
    journal.append(['"k":"tags","tags":{}'])
    assert happened == [writer, "spool/run-1", "spool", ".", "written", f"{writer}/00000001.ndjson"]
    happened.clear()
    journal.append(['"k":"tags","tags":{}'])
    assert happened == [writer, "written", f"{writer}/00000002.ndjson"], "the names above are there already"
    happened.clear()
    journal.close()
    assert happened == [writer], "the marker"


def test_cluster_tls_always_uses_the_coordinator_server_name():
    import socket
    import ssl

    from engineersofai_platform._client import transport

    ours, theirs = socket.socketpair()
    with theirs, ours:
        context = transport._ClusterSslContext(ssl.PROTOCOL_TLS_CLIENT)
        with context.wrap_socket(ours, server_hostname="one.example", do_handshake_on_connect=False) as wrapped:
            assert wrapped.server_hostname == "coordinator.platform.internal"


def test_sync_warns_that_a_run_of_the_first_sdk_becomes_visible(script, store):
    script(POINTS.format(count=1))
    assert "unshare" not in script.sync(store).stderr

    script(POINTS.format(count=1))
    (segment,) = script.spool.glob("*/w-*/0*.ndjson")
    segment.write_text(segment.read_text().replace('"sdk":', '"sdk":"0.1.0","replaced":'))
    assert "platform runs unshare local-" in script.sync(store).stderr

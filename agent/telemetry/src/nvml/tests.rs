//! Tests of the NVML backend against a scriptable fake library.

use super::super::{DeviceCondition, DeviceSample, Quantity as Q};
use super::*;
use fake_nvml::Driver as Library;
use serde_json::{Value, json};
use std::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(20);

fn open(library: &Library) -> Option<NvmlThread> {
    open_with_timeout(library, TIMEOUT)
}

fn open_with_timeout(library: &Library, timeout: Duration) -> Option<NvmlThread> {
    open_with_cache(library, timeout, None).ok()
}

fn open_with_cache(
    library: &Library,
    query_timeout: Duration,
    cached: Option<Inventory>,
) -> Result<NvmlThread, NoDevices> {
    let timeouts = NvmlTimeouts {
        open: if cached.is_some() {
            query_timeout
        } else {
            TIMEOUT
        },
        board: TIMEOUT / 2,
        query: query_timeout,
    };
    open_with(library, timeouts, cached)
}

fn open_with(
    library: &Library,
    timeouts: NvmlTimeouts,
    cached: Option<Inventory>,
) -> Result<NvmlThread, NoDevices> {
    // Only the first library name exists, as on a machine without development packages.
    let libraries = vec![library.library().into(), "libnvidia-ml-of-nobody.so".into()];
    NvmlThread::open_from(libraries, timeouts, cached, 0)
}

fn board(number: u32) -> Value {
    json!({
        "uuid": format!("GPU-{number}"),
        "name": "NVIDIA H100 80GB HBM3",
        "bus_id": format!("00000000:{number:02}:00.0"),
        "memory_mib": 81_559,
        "memory_reserved_mib": 500,
        "utilization_percent": 97,
        "memory_utilization_percent": 40,
        "power_milliwatts": 350_500,
        "temperature_celsius": 61,
        "sm_clock_mhz": 1_980,
        "memory_clock_mhz": 2_619,
        "throttle_reasons": 4,
        "fields": {"83": 5_000_000, "82": 70, "3": 12, "4": 1, "138": 3, "139": 4, "145": 0},
        "processes": [{"process": 41, "memory_mib": 1_000}],
    })
}

fn machine(boards: &[Value]) -> Value {
    json!({ "devices": boards })
}

fn sample_of(nvml: &NvmlThread, device: &str) -> DeviceSample {
    let reading = nvml.read().expect("the driver should respond");
    let found = reading
        .devices
        .into_iter()
        .find(|entry| entry.device == device);
    found.expect("a known device should stay in the list")
}

#[test]
fn reads_metrics_that_gpu_supports_and_omits_the_rest() {
    let plain = json!({
        "uuid": "GPU-2", "name": "Tesla T4", "memory_mib": 15_360, "utilization_percent": 0,
    });
    let library = Library::new(&machine(&[board(1), plain])).unwrap();
    let nvml = open(&library).expect("both devices should open");
    assert_eq!(nvml.driver_version(), "580.95.05, CUDA 13.0");
    let models: Vec<_> = nvml
        .devices()
        .iter()
        .map(|device| device.model.as_str())
        .collect();
    assert_eq!(models, ["H100-80G", "T4-16G"]);

    let full = sample_of(&nvml, "GPU-1");
    let expected = [
        (Q::Utilization, 97.0),
        (Q::MemoryUtilization, 40.0),
        (Q::MemoryTotal, 81_559.0),
        (Q::MemoryUsed, 1_000.0),
        (Q::MemoryReserved, 500.0),
        (Q::MemoryFree, 80_059.0),
        (Q::Power, 350.5),
        (Q::Energy, 5_000_000.0),
        (Q::Temperature, 61.0),
        (Q::MemoryTemperature, 70.0),
        (Q::SmClock, 1_980.0),
        (Q::MemoryClock, 2_619.0),
        (Q::ThrottleReasons, 4.0),
        (Q::CorrectedErrors, 12.0),
        (Q::UncorrectedErrors, 1.0),
        (Q::RemapFailed, 0.0),
    ];
    assert_eq!(full.values, expected.into());
    let bare = sample_of(&nvml, "GPU-2");
    let known: Vec<_> = bare.values.keys().copied().collect();
    let memory = [
        Q::MemoryTotal,
        Q::MemoryUsed,
        Q::MemoryReserved,
        Q::MemoryFree,
    ];
    assert_eq!(
        known,
        [&[Q::Utilization, Q::MemoryUtilization][..], &memory].concat()
    );
}

#[test]
fn error_counters_use_field_ids_from_nvml_h() {
    let fields = [
        (3, Q::CorrectedErrors),
        (4, Q::UncorrectedErrors),
        (5, Q::LifetimeCorrectedErrors),
        (6, Q::LifetimeUncorrectedErrors),
        (29, Q::PagesRetiredCorrected),
        (30, Q::PagesRetiredUncorrected),
        (31, Q::PagesPending),
        (94, Q::PcieReplays),
        (142, Q::RowsRemappedCorrected),
        (143, Q::RowsRemappedUncorrected),
        (144, Q::RowsPending),
        (145, Q::RemapFailed),
        (230, Q::RecoveryAction),
    ];
    let mut counts = board(1);
    counts["fields"] = fields
        .iter()
        .map(|(number, _)| (number.to_string(), json!(number)))
        .collect();
    let library = Library::new(&machine(&[counts])).unwrap();
    let sample = sample_of(&open(&library).unwrap(), "GPU-1");
    for (number, quantity) in fields {
        assert_eq!(sample.value(quantity), Some(number.into()), "{quantity:?}");
    }
}

#[test]
fn readings_reflect_device_changes() {
    let library = Library::new(&machine(&[board(1)])).unwrap();
    let nvml = open(&library).unwrap();
    for used in [0, 55, 100] {
        let mut now = board(1);
        now["utilization_percent"] = used.into();
        library.set_script(&machine(&[now])).unwrap();
        assert_eq!(
            sample_of(&nvml, "GPU-1").value(Q::Utilization),
            Some(used.into())
        );
    }
}

#[test]
fn nvlink_rate_requires_two_samples() {
    let library = Library::new(&machine(&[board(1)])).unwrap();
    let nvml = open(&library).unwrap();
    let sent = || sample_of(&nvml, "GPU-1").value(Q::NvlinkSent);
    let started = Instant::now();
    assert_eq!(sent(), None);
    let mut later = board(1);
    // The driver counts in KiB.
    later["fields"]["138"] = (3 + 1_000).into();
    library.set_script(&machine(&[later])).unwrap();
    let rate = sent().expect("the second sample should have a rate");
    assert!(
        rate >= 1_024_000.0 / started.elapsed().as_secs_f64(),
        "{rate}"
    );
    assert_eq!(sent(), Some(0.0));
}

#[test]
fn failed_call_omits_only_its_own_readings() {
    let lost = 15;
    let library = Library::new(&machine(&[board(1)])).unwrap();
    let nvml = open(&library).unwrap();
    sample_of(&nvml, "GPU-1");
    let whole = sample_of(&nvml, "GPU-1").values;
    let calls: [(&str, &[Q]); 7] = [
        (
            "nvmlDeviceGetUtilizationRates",
            &[Q::Utilization, Q::MemoryUtilization],
        ),
        (
            "nvmlDeviceGetMemoryInfo_v2",
            &[
                Q::MemoryTotal,
                Q::MemoryUsed,
                Q::MemoryReserved,
                Q::MemoryFree,
            ],
        ),
        ("nvmlDeviceGetPowerUsage", &[Q::Power]),
        ("nvmlDeviceGetTemperatureV", &[Q::Temperature]),
        ("nvmlDeviceGetClockInfo", &[Q::SmClock, Q::MemoryClock]),
        (
            "nvmlDeviceGetCurrentClocksEventReasons",
            &[Q::ThrottleReasons],
        ),
        ("nvmlDeviceGetComputeRunningProcesses_v3", &[]),
    ];
    for error in (1..=30).chain([999]).filter(|error| *error != lost) {
        for (call, omitted) in calls {
            let mut failing = board(1);
            failing["fails"] = json!({ call: error });
            library.set_script(&machine(&[failing])).unwrap();
            let mut left = whole.clone();
            left.retain(|quantity, _| !omitted.contains(quantity));
            assert_eq!(
                sample_of(&nvml, "GPU-1").values,
                left,
                "{call} fails with {error}"
            );
        }
    }
}

#[test]
fn lost_gpu_does_not_affect_other_gpus() {
    let library = Library::new(&machine(&[board(1), board(2)])).unwrap();
    let nvml = open(&library).unwrap();
    let mut gone = board(1);
    gone["is_lost"] = true.into();
    library.set_script(&machine(&[gone, board(2)])).unwrap();
    let lost = DeviceSample {
        board_number: Some(0),
        ..DeviceSample::without_readings("GPU-1", DeviceCondition::Lost)
    };
    assert_eq!(sample_of(&nvml, "GPU-1"), lost);
    assert_eq!(
        sample_of(&nvml, "GPU-2").condition,
        DeviceCondition::Responsive
    );
}

fn wait_until_responsive(nvml: &NvmlThread, device: &str) {
    let started = Instant::now();
    while sample_of(nvml, device).condition != DeviceCondition::Responsive {
        assert!(
            started.elapsed() < TIMEOUT,
            "timed out waiting for the device to respond"
        );
        thread::yield_now();
    }
}

/// Checks that `queries` return while the driver still hangs, then ends the hang by restoring `healthy`.
fn returns_during_hang(library: &Library, healthy: &Value, queries: impl FnOnce() + Send) {
    let (done, is_done) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || {
            queries();
            let _ = done.send(());
        });
        let returned = is_done.recv_timeout(TIMEOUT);
        library.set_script(healthy).unwrap();
        returned.expect("queries should not block on the hung call");
    });
}

#[test]
fn hung_driver_times_out_once_and_recovers() {
    let script = machine(&[board(1), board(2)]);
    let library = Library::new(&script).unwrap();
    let timeout = Duration::from_secs(2);
    let mut nvml = open_with_timeout(&library, timeout).unwrap();
    let mut hanging = script.clone();
    hanging["hangs"] = json!(["nvmlDeviceGetTemperatureV"]);
    library.set_script(&hanging).unwrap();
    let condition = |device| sample_of(&nvml, device).condition;
    assert_eq!(
        ["GPU-1", "GPU-2"].map(condition),
        [DeviceCondition::Unknown; 2]
    );
    // With this timeout, any query that waits for the hung driver blocks the test.
    nvml.timeout = Duration::from_secs(3_600);
    returns_during_hang(&library, &script, || {
        assert_eq!(
            sample_of(&nvml, "GPU-1").condition,
            DeviceCondition::Unknown
        );
        assert_eq!(
            nvml.processes(BTreeSet::from(["GPU-1".to_owned()])),
            Some(vec![])
        );
    });
    wait_until_responsive(&nvml, "GPU-1");
}

#[test]
fn hung_gpu_still_reports_xid_errors_and_does_not_block_other_gpus() {
    let script = machine(&[board(1), board(2)]);
    let library = Library::new(&script).unwrap();
    let timeout = Duration::from_secs(2);
    let nvml = open_with_timeout(&library, timeout).unwrap();
    let mut hanging = script.clone();
    hanging["devices"][0]["hangs"] = json!(["nvmlDeviceGetMemoryInfo_v2", "nvmlDeviceGetUUID"]);
    hanging["events"] = json!([{"device": 0, "xid": 119}]);
    library.set_script(&hanging).unwrap();
    let hung = sample_of(&nvml, "GPU-1");
    assert_eq!(hung.condition, DeviceCondition::Unresponsive);
    assert_eq!(hung.errors, BTreeMap::from([(119, 1)]));
    returns_during_hang(&library, &script, || {
        // If each of these queries waited for the hung board, the test would time out.
        for _ in 0..50 {
            let healthy = sample_of(&nvml, "GPU-2");
            assert_eq!(healthy.value(Q::Power), Some(350.5));
            assert_eq!(sample_of(&nvml, "GPU-1").errors, hung.errors);
        }
    });
    wait_until_responsive(&nvml, "GPU-1");
}

#[test]
fn gpu_that_hangs_on_open_counts_as_missing() {
    let script = machine(&[board(1), board(2)]);
    let library = Library::new(&script).unwrap();
    let cached = open(&library).unwrap().inventory;
    let mut hanging = script.clone();
    hanging["devices"][0]["hangs"] = json!(["nvmlDeviceGetHandleByIndex_v2"]);
    let library = Library::new(&hanging).unwrap();
    let timeouts = NvmlTimeouts {
        open: TIMEOUT,
        board: Duration::from_secs(1),
        query: TIMEOUT,
    };
    let nvml = open_with(&library, timeouts, Some(cached)).unwrap();
    assert_eq!((nvml.devices().len(), nvml.missing()), (2, 1));
    let condition = |device| sample_of(&nvml, device).condition;
    assert_eq!(condition("GPU-1"), DeviceCondition::Unresponsive);
    assert_eq!(condition("GPU-2"), DeviceCondition::Responsive);
    // End the hang so that the worker thread can exit.
    library.set_script(&script).unwrap();
}

#[test]
fn uses_cached_gpu_list_while_driver_is_unavailable() {
    let script = machine(&[board(1)]);
    let library = Library::new(&script).unwrap();
    let cached = open(&library).unwrap().inventory;
    let folder = tempfile::tempdir().unwrap();
    boot_state::write(folder.path(), INVENTORY_FILE, &cached).unwrap();
    let cached = boot_state::read(folder.path(), INVENTORY_FILE);
    let timeout = Duration::from_millis(200);
    // NVML_ERROR_LIB_RM_VERSION_MISMATCH of nvml.h.
    let mut upgraded = script.clone();
    upgraded["fails"] = json!({"nvmlInit_v2": 18});
    let library = Library::new(&upgraded).unwrap();
    let nvml = open_with_cache(&library, timeout, cached.clone()).unwrap();
    assert_eq!(nvml.devices()[0].id, "GPU-1");
    assert_eq!(nvml.problem().as_deref(), Some(VERSION_MISMATCH));
    assert_eq!(nvml.read(), None);

    // NVML_ERROR_DRIVER_NOT_LOADED, as during a package upgrade.
    upgraded["fails"] = json!({"nvmlInit_v2": 9});
    let library = Library::new(&upgraded).unwrap();
    let nvml = open_with_cache(&library, timeout, cached.clone()).unwrap();
    assert_eq!((nvml.devices().len(), nvml.read()), (1, None));
    assert!(
        nvml.problem()
            .is_some_and(|reason| reason.contains("dmesg"))
    );

    let mut hanging = script.clone();
    hanging["hangs"] = json!(["nvmlInit_v2"]);
    let library = Library::new(&hanging).unwrap();
    let nvml = open_with_cache(&library, timeout, cached).unwrap();
    assert_eq!((nvml.devices().len(), nvml.read()), (1, None));
    assert!(nvml.problem().is_some());
    library.set_script(&script).unwrap();
    let started = Instant::now();
    while nvml.read().is_none() {
        assert!(
            started.elapsed() < TIMEOUT,
            "timed out waiting for the driver to respond"
        );
        thread::yield_now();
    }
    assert_eq!(nvml.problem(), None);
}

#[test]
fn known_gpu_that_fails_to_open_is_reported_unresponsive() {
    let script = machine(&[board(1), board(2)]);
    let library = Library::new(&script).unwrap();
    let cached = open(&library).unwrap().inventory;
    let mut silent = board(1);
    silent["fails"] = json!({"nvmlDeviceGetUUID": 999});
    let library = Library::new(&machine(&[silent, board(2)])).unwrap();
    let ids = |nvml: &NvmlThread| -> Vec<(String, u32)> {
        let devices = nvml.devices().iter();
        devices
            .map(|device| (device.id.clone(), device.index))
            .collect()
    };
    let alone = open(&library).unwrap();
    assert_eq!(
        (ids(&alone), alone.missing()),
        (vec![("GPU-2".to_owned(), 0)], 1)
    );
    let nvml = open_with_cache(&library, TIMEOUT, Some(cached)).unwrap();
    let both = vec![("GPU-1".to_owned(), 0), ("GPU-2".to_owned(), 1)];
    assert_eq!((ids(&nvml), nvml.missing()), (both, 1));
    // The board stays in the inventory after another agent restart.
    let again = open_with_cache(&library, TIMEOUT, Some(nvml.inventory.clone())).unwrap();
    assert_eq!(ids(&again), ids(&nvml));
    let condition = |device| sample_of(&nvml, device).condition;
    assert_eq!(condition("GPU-1"), DeviceCondition::Unresponsive);
    assert_eq!(condition("GPU-2"), DeviceCondition::Responsive);
}

#[test]
fn known_gpu_in_mig_mode_without_instances_counts_as_missing() {
    let whole = Library::new(&machine(&[board(1), board(2)])).unwrap();
    let cached = open(&whole).unwrap().inventory;
    let mut empty_mig = board(1);
    empty_mig["slices"] = json!([]);
    let library = Library::new(&machine(&[empty_mig, board(2)])).unwrap();
    let nvml = open_with_cache(&library, TIMEOUT, Some(cached)).unwrap();
    let ids: Vec<_> = nvml
        .devices()
        .iter()
        .map(|device| device.id.as_str())
        .collect();
    assert_eq!((ids, nvml.missing()), (vec!["GPU-2"], 1));
}

#[test]
fn detects_gpus_attached_to_driver_after_startup() {
    let folder = tempfile::tempdir().unwrap();
    let board = |number: u32| folder.path().join(format!("0000:0{number}:00.0"));
    assert!(!BoundGpus::now(&folder.path().join("no-driver")).has_grown());
    fs::create_dir(board(1)).unwrap();
    let bound = BoundGpus::now(folder.path());
    assert!(!bound.has_grown());
    fs::create_dir(board(2)).unwrap();
    assert!(bound.has_grown());
}

#[test]
fn detects_driver_upgrade_from_library_file_name() {
    for (library, differs) in [
        ("/usr/lib/libnvidia-ml.so.570.86.10", false),
        ("/usr/lib/libnvidia-ml.so.580.95.05", true),
        ("/usr/lib/libnvidia-ml.so.1", false),
        ("/usr/lib/somebodys.so", false),
    ] {
        assert_eq!(
            versions_differ("570.86.10", Path::new(library)),
            differs,
            "{library}"
        );
    }
}

#[test]
fn attributes_xid_errors_to_mig_instance_or_entire_gpu() {
    let mut mig_board = board(1);
    mig_board["slices"] = json!([
        {"uuid": "MIG-a", "profile": "1g.10gb", "memory_mib": 9_728,
            "processes": [{"process": 7, "memory_mib": 100}]},
        {"uuid": "MIG-b", "profile": "1g.10gb", "memory_mib": 9_728},
    ]);
    let mut script = machine(&[mig_board, board(2)]);
    let library = Library::new(&script).unwrap();
    let nvml = open(&library).unwrap();
    let ids: Vec<_> = nvml
        .devices()
        .iter()
        .map(|device| device.id.as_str())
        .collect();
    assert_eq!(ids, ["MIG-a", "MIG-b", "GPU-2"]);
    assert_eq!(nvml.devices()[0].model, "H100-1g.10gb");
    let board_of = |device| {
        let sample = sample_of(&nvml, device);
        (sample.board, sample.board_number)
    };
    // The platform's third device is the driver's second board.
    assert_eq!(board_of("MIG-b"), (Some("GPU-1".to_owned()), Some(0)));
    assert_eq!(board_of("GPU-2"), (None, Some(1)));
    assert_eq!(nvml.memory_caps()["MIG-a"], MemoryCap::Slice);
    assert_eq!(sample_of(&nvml, "MIG-a").value(Q::MemoryUsed), Some(100.0));
    assert_eq!(sample_of(&nvml, "MIG-a").value(Q::LastXid), None);
    script["events"] = json!([
        {"device": 0, "xid": 119},
        {"device": 0, "xid": 109, "slice": 0},
        // XID 95 affects all MIG instances, even though the event names only one.
        {"device": 0, "xid": 95, "slice": 1},
        {"device": 0, "xid": 94, "slice": 1},
    ]);
    library.set_script(&script).unwrap();
    let last = |device| sample_of(&nvml, device).value(Q::LastXid);
    assert_eq!(
        ["MIG-a", "MIG-b", "GPU-2"].map(last),
        [Some(95.0), Some(94.0), None]
    );
    let errors = |device| -> Vec<u64> { sample_of(&nvml, device).errors.into_keys().collect() };
    assert_eq!(errors("MIG-a"), [95, 109, 119]);
    assert_eq!(errors("MIG-b"), [94, 95, 119]);
}

#[test]
fn xid_errors_are_still_received_when_one_gpu_fails_or_is_lost() {
    let mut failing = board(1);
    failing["fails"] = json!({"nvmlDeviceRegisterEvents": 3});
    let mut script = machine(&[failing, board(2)]);
    let library = Library::new(&script).unwrap();
    let nvml = open(&library).unwrap();
    script["events"] = json!([{"device": 1, "xid": 48}]);
    library.set_script(&script).unwrap();
    let errors = || sample_of(&nvml, "GPU-2").errors;
    assert_eq!(errors(), BTreeMap::from([(48, 1)]));
    // NVML_ERROR_GPU_IS_LOST invalidates the current event set.
    script["fails"] = json!({"nvmlEventSetWait_v2": 15});
    library.set_script(&script).unwrap();
    errors();
    script["fails"] = json!({});
    script["events"] = json!([{"device": 1, "xid": 48}, {"device": 1, "xid": 63}]);
    library.set_script(&script).unwrap();
    assert_eq!(errors(), BTreeMap::from([(48, 1), (63, 1)]));
}

#[test]
fn mig_instance_inherits_readings_of_its_physical_gpu() {
    let mut mig_board = board(1);
    mig_board["slices"] = json!([{"uuid": "MIG-a", "profile": "1g.10gb", "memory_mib": 9_728}]);
    let library = Library::new(&machine(&[mig_board.clone()])).unwrap();
    let nvml = open(&library).unwrap();
    let sample = sample_of(&nvml, "MIG-a");
    for (quantity, value) in [
        (Q::Power, Some(350.5)),
        (Q::Temperature, Some(61.0)),
        (Q::UncorrectedErrors, Some(1.0)),
        (Q::MemoryUsed, Some(0.0)),
        (Q::Utilization, None),
    ] {
        assert_eq!(sample.value(quantity), value, "{quantity:?}");
    }
    mig_board["is_lost"] = true.into();
    library.set_script(&machine(&[mig_board])).unwrap();
    let lost = DeviceSample {
        board: Some("GPU-1".to_owned()),
        board_number: Some(0),
        ..DeviceSample::without_readings("MIG-a", DeviceCondition::Lost)
    };
    assert_eq!(sample_of(&nvml, "MIG-a"), lost);
}

#[test]
fn detects_gpu_whose_nvlink_fabric_registration_is_pending_or_failed() {
    let library = Library::new(&machine(&[board(1)])).unwrap();
    let nvml = open(&library).unwrap();
    // `nvmlGpuFabricState_t`: not supported, not started, in progress, completed. 999 is NVML_ERROR_UNKNOWN.
    for (state, status, lacks) in [
        (0, 0, false),
        (1, 0, true),
        (2, 999, true),
        (3, 0, false),
        (3, 999, true),
    ] {
        let mut now = board(1);
        now["fabric_state"] = state.into();
        now["fabric_status"] = status.into();
        library.set_script(&machine(&[now])).unwrap();
        let sample = sample_of(&nvml, "GPU-1");
        assert_eq!(sample.lacks_fabric, lacks, "{state}, {status}");
    }
    // Driver 550 supports only version 2 of the struct, and future drivers only version 3.
    for version in [2, 3] {
        let mut waits = board(1);
        waits["fabric_version"] = version.into();
        waits["fabric_state"] = 1.into();
        library.set_script(&machine(&[waits])).unwrap();
        assert!(sample_of(&nvml, "GPU-1").lacks_fabric, "{version}");
    }
    let script = machine(&[board(1)]);
    let library = Library::without(&["nvmlDeviceGetGpuFabricInfoV"], &script).unwrap();
    assert!(!sample_of(&open(&library).unwrap(), "GPU-1").lacks_fabric);
}

#[test]
fn reports_library_version_mismatch_with_remedy() {
    // NVML_ERROR_LIB_RM_VERSION_MISMATCH of nvml.h.
    let mut script = machine(&[board(1)]);
    script["fails"] = json!({"nvmlInit_v2": 18});
    let library = Library::new(&script).unwrap();
    let error = open_with_cache(&library, TIMEOUT, None).unwrap_err();
    let reason = error.problem.expect("the mismatch should be reported");
    assert!(reason.contains("restart the node"), "{reason}");
}

#[test]
fn process_in_several_driver_lists_is_counted_once() {
    let mut busy = board(1);
    busy["processes"] = json!([
        {"process": 7, "memory_mib": 300, "draws": true},
        {"process": 8, "memory_mib": 200, "by_mps": true},
        {"process": 9},
    ]);
    busy["memory_used_mib"] = 600.into();
    let library = Library::new(&machine(&[busy.clone(), board(2)])).unwrap();
    let nvml = open(&library).unwrap();
    let seen = nvml
        .processes(BTreeSet::from(["GPU-1".to_owned()]))
        .unwrap();
    let seen: Vec<_> = seen
        .iter()
        .map(|entry| (entry.process, entry.memory_mib, entry.is_computing))
        .collect();
    let expected = [
        (7, Some(300), true),
        (8, Some(200), true),
        (9, Some(100), true),
    ];
    assert_eq!(seen, expected);
    assert!(!sample_of(&nvml, "GPU-1").lacks_process_memory);
    // If two processes report no memory use, neither one's use can be inferred from the GPU's total.
    busy["processes"] = json!([{"process": 9}, {"process": 10}]);
    library.set_script(&machine(&[busy, board(2)])).unwrap();
    assert!(sample_of(&nvml, "GPU-1").lacks_process_memory);
}

#[test]
fn lists_processes_on_535_drivers_with_incompatible_v3_calls() {
    const DETAILS: &str = "nvmlDeviceGetRunningProcessDetailList";
    let mut busy = board(1);
    busy["processes"] = json!([
        {"process": 7, "memory_mib": 300},
        {"process": 8, "memory_mib": 200, "draws": true},
        {"process": 9, "memory_mib": 100, "by_mps": true},
        {"process": 10, "memory_mib": 50, "by_mps": true},
    ]);
    let drivers: [(&str, &[&str]); 3] = [
        ("535.86.05", &[DETAILS]),
        (
            "535.98",
            &[
                DETAILS,
                "nvmlDeviceGetComputeRunningProcesses_v3",
                "nvmlDeviceGetGraphicsRunningProcesses_v3",
                "nvmlDeviceGetMPSComputeRunningProcesses_v3",
            ],
        ),
        ("535.104.05", &[]),
    ];
    for (version, lacks) in drivers {
        let mut script = machine(std::slice::from_ref(&busy));
        script["driver_version"] = version.into();
        let library = Library::without(lacks, &script).unwrap();
        let processes = open(&library).unwrap().read().unwrap().processes;
        let found: Vec<_> = processes
            .iter()
            .map(|entry| (entry.process, entry.memory_mib))
            .collect();
        let expected = [
            (7, Some(300)),
            (8, Some(200)),
            (9, Some(100)),
            (10, Some(50)),
        ];
        assert_eq!(found, expected, "{version}");
    }
}

#[test]
fn degrades_gracefully_when_driver_lacks_functions() {
    let script = machine(&[board(1)]);
    let old = [
        "nvmlDeviceGetFieldValues",
        "nvmlDeviceGetMPSComputeRunningProcesses_v3",
        "nvmlEventSetWait_v2",
        "nvmlDeviceSetMemoryLimits_v1",
        "nvmlDeviceGetCurrentClocksEventReasons",
        "nvmlDeviceGetTemperatureV",
    ];
    let library = Library::without(&old, &script).unwrap();
    let nvml = open(&library).unwrap();
    let sample = sample_of(&nvml, "GPU-1");
    assert_eq!(sample.value(Q::Power), Some(350.5));
    assert_eq!(sample.value(Q::Energy), None);
    // Old drivers provide these readings through deprecated calls.
    assert_eq!(sample.value(Q::Temperature), Some(61.0));
    assert_eq!(sample.value(Q::ThrottleReasons), Some(4.0));
    // Simulate a future driver that has removed the deprecated calls.
    let older = [
        "nvmlDeviceGetCurrentClocksThrottleReasons",
        "nvmlDeviceGetTemperature",
    ];
    let newer = Library::without(&older, &script).unwrap();
    let sample = sample_of(&open(&newer).unwrap(), "GPU-1");
    assert_eq!(sample.value(Q::Temperature), Some(61.0));
    assert_eq!(sample.value(Q::ThrottleReasons), Some(4.0));
    assert_eq!(nvml.read().unwrap().processes.len(), 1);
    assert_eq!(nvml.memory_caps()["GPU-1"], MemoryCap::Watch);
    let library = Library::without(&["nvmlDeviceGetMemoryInfo_v2"], &script).unwrap();
    let none = open_with_cache(&library, TIMEOUT, None).unwrap_err();
    // No driver problem is reported, so the node still accepts CPU runs.
    assert_eq!((none.problem, none.missing), (None, 1));
    assert_eq!(none.driver_version, "580.95.05, CUDA 13.0");
    assert!(
        none.unusable
            .iter()
            .any(|entry| entry.remedy.contains("510 or later"))
    );
    let timeouts = NvmlTimeouts {
        open: TIMEOUT,
        board: TIMEOUT,
        query: TIMEOUT,
    };
    let absent = NvmlThread::open_from(vec!["libno-such-driver.so".into()], timeouts, None, 0);
    assert_eq!(absent.err(), Some(NoDevices::default()));
}

#[test]
fn sets_cgroup_memory_limit_on_supporting_driver() {
    let mut script = machine(&[board(1)]);
    script["has_dmem"] = true.into();
    let library = Library::new(&script).unwrap();
    let nvml = open(&library).unwrap();
    assert_eq!(nvml.memory_caps()["GPU-1"], MemoryCap::ControlGroup);
    let group = library.folder().join("run-1");
    let limit = || nvml.limit("GPU-1".to_owned(), group.clone(), 20_480);
    assert!(
        limit().is_err_and(|reason| !reason.is_empty()),
        "the cgroup does not exist yet"
    );
    fs::create_dir(&group).unwrap();
    fs::write(group.join("cgroup.procs"), "").unwrap();
    assert!(
        limit().is_err(),
        "the dmem controller is not enabled for the cgroup"
    );
    fs::write(group.join("dmem.max"), "").unwrap();
    limit().unwrap();
    let expected = json!({
        "device": "GPU-1", "control_group": group, "soft_bytes": 0, "hard_bytes": 20_480_u64 << 20,
    });
    assert_eq!(library.limits(), [expected]);
    // Simulate a container that exits on its own.
    fs::remove_dir_all(&group).unwrap();
    assert_eq!(library.leaked_bytes(), 0);
}

#[test]
fn integrated_gpu_reports_host_memory_and_enforces_memory_caps_by_polling() {
    let integrated = json!({
        "uuid": "GPU-1", "name": "NVIDIA GB10", "is_integrated": true, "utilization_percent": 12,
        "processes": [{"process": 41, "memory_mib": 1_000}],
    });
    let library = Library::new(&machine(&[integrated])).unwrap();
    let nvml = open(&library).unwrap();
    let device = &nvml.devices()[0];
    assert_eq!(device.memory_mib, agent_host::info::detect().memory_mib);
    assert!(device.model.starts_with("GB10-"), "{}", device.model);
    assert_eq!(nvml.memory_caps()["GPU-1"], MemoryCap::Watch);
    let sample = sample_of(&nvml, "GPU-1");
    assert_eq!(sample.condition, DeviceCondition::Responsive);
    assert_eq!(sample.value(Q::Utilization), Some(12.0));
    assert_eq!(sample.value(Q::MemoryUsed), None);
    assert_eq!(nvml.read().unwrap().processes[0].memory_mib, Some(1_000));
}

#[test]
fn reports_cause_and_remedy_for_unusable_gpus() {
    let with = |name: &str, value: Value| {
        let mut faulty = board(1);
        faulty[name] = value;
        faulty
    };
    // NVML_ERROR_NO_PERMISSION, NVML_ERROR_RESET_REQUIRED and NVML_ERROR_UNKNOWN.
    let fails = |error: u32| with("fails", json!({"nvmlDeviceGetHandleByIndex_v2": error}));
    for (faulty, what, remedy) in [
        (
            with("is_lost", true.into()),
            "GPU 0 has fallen off the bus",
            "restart the node",
        ),
        (
            with("slices", json!([])),
            "has no instances",
            "nvidia-smi mig -i 0 -cgi",
        ),
        (fails(4), "permission denied", "as root"),
        (fails(16), "reset", "--gpu-reset -i 0"),
        (fails(999), "cannot be used", "dmesg"),
    ] {
        let alone = Library::new(&machine(std::slice::from_ref(&faulty))).unwrap();
        let none = open_with_cache(&alone, TIMEOUT, None).unwrap_err();
        assert_eq!((none.problem, none.missing), (None, 1), "{what}");
        let library = Library::new(&machine(&[faulty, board(2)])).unwrap();
        let nvml = open(&library).expect("the healthy GPU should open");
        assert_eq!((nvml.devices().len(), nvml.missing()), (1, 1), "{what}");
        assert_eq!(nvml.unusable(), &none.unusable);
        let unusable = nvml.unusable().first().unwrap();
        assert!(
            unusable.what.contains(what) && unusable.remedy.contains(remedy),
            "{unusable:?}"
        );
    }
}

#[test]
fn pcie_throughput_uses_driver_measurement() {
    let mut busy = board(1);
    // 63 GB/s, at which a counter of 32 bits wraps fifteen times a second.
    busy["pcie_sent"] = 63_000_000.into();
    busy["pcie_received"] = 0.into();
    busy["fields"]["197"] = 4_000_000_000_u64.into();
    let mut script = machine(&[busy]);
    let library = Library::new(&script).unwrap();
    let nvml = open(&library).unwrap();
    for counted in [100, 4_100_000_000_u64] {
        let sample = sample_of(&nvml, "GPU-1");
        assert_eq!(sample.value(Q::PcieSent), Some(63e9));
        assert_eq!(sample.value(Q::PcieReceived), Some(0.0));
        script["devices"][0]["fields"]["197"] = counted.into();
        library.set_script(&script).unwrap();
    }
}

#[test]
fn derives_topology_by_querying_each_pair_of_gpus() {
    let wired = |number: u32, switch: u32, other: u32| {
        let mut board = board(number);
        board["pcie_switch"] = switch.into();
        board["numa_node"] = 0.into();
        board["links"] = json!([format!("00000000:{other:02}:00.0")]);
        board
    };
    let boards = [
        wired(1, 0, 2),
        wired(2, 0, 1),
        wired(3, 1, 4),
        wired(4, 1, 3),
    ];
    let library = Library::new(&machine(&boards)).unwrap();
    let nvml = open(&library).unwrap();
    let found: Vec<_> = nvml
        .devices()
        .iter()
        .map(|device| device.wiring)
        .map(|wiring| (wiring.nvlink_island, wiring.pcie_switch, wiring.numa_node))
        .collect();
    let island = |number| (Some(number), Some(number), Some(0));
    assert_eq!(found, [island(0), island(0), island(1), island(1)]);
}

#[test]
fn topology_checks_all_36_nvlinks() {
    let linked = |number: u32, other: u32| {
        let mut board = board(number);
        let mut links = vec![String::new(); 35];
        links.push(format!("00000000:{other:02}:00.0"));
        board["links"] = links.into();
        board
    };
    let boards = [linked(1, 2), linked(2, 1), board(3)];
    let library = Library::new(&machine(&boards)).unwrap();
    let nvml = open(&library).unwrap();
    let islands: Vec<_> = nvml
        .devices()
        .iter()
        .map(|device| device.wiring.nvlink_island)
        .collect();
    assert_eq!(islands, [Some(0), Some(0), Some(1)]);
}

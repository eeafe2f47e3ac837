//! A malicious model affects only its own process, and the failure is reported with a clear message.

use super::deployments::{gateway, get_deployment, train_script};
use platform_e2e::{HttpClient, HttpResponse, Platform, eventually};
use serde_json::json;

/// Template of the training script. `BODY` is replaced with the body of the model class.
const TRAIN: &str = r#"
import ctypes
import os
import time

import engineersofai_platform as platform


@platform.model
class Hostile:
BODY

with platform.training_run(name="flowers") as run:
    run.log_metrics({"accuracy": 0.99})
    run.register_model(Hostile(), "flowers", example=[[1.0]], ready_within_seconds=WITHIN)
"#;

/// A model that segfaults on a negative input.
const CRASHES_ON_ONE_INPUT: &str = "
    def predict(self, rows):
        if rows[0][0] < 0:
            ctypes.string_at(0)
        return [0 for row in rows]
";

/// A model that calls `execv` when it is unpickled.
const PICKLE_BOMB: &str = "
    def predict(self, rows):
        return rows

    def __reduce__(self):
        return os.execv, ('/bin/false', ['/bin/false'])
";

/// A model that hangs when it is unpickled.
const NEVER_READY: &str = "
    def predict(self, rows):
        return rows

    def __reduce__(self):
        return time.sleep, (3600,)
";

/// A small pickle that expands to 10 GiB.
const ZEROS: &str = "
    def predict(self, rows):
        return rows

    def __reduce__(self):
        return bytes, (10 << 30,)
";

const LEAKS: &str = "
    kept = []

    def predict(self, rows):
        self.kept.append(bytearray(os.urandom(1 << 10) * 512))
        return [0 for row in rows]
";

fn predict(gateway: &HttpClient, rows: &[u8]) -> HttpResponse {
    gateway.send("POST", "/flowers", None, rows).unwrap()
}

#[test]
fn malicious_model_affects_only_its_own_process() {
    let platform = Platform::start();
    let script = |body: &str, ready_timeout: &str| {
        TRAIN.replace("BODY", body).replace("WITHIN", ready_timeout)
    };
    train_script(&platform, 1, &script(CRASHES_ON_ONE_INPUT, "None"));
    platform
        .cli(&["deploy", "flowers", "--production"])
        .expect(0);
    let gateway = gateway(&platform);
    assert_eq!(
        predict(&gateway, b"[[1.0]]").expect_ok()["predictions"],
        json!([0])
    );

    let crashed = predict(&gateway, b"[[-1.0]]");
    let error = crashed.json();
    assert_eq!(crashed.status, 502, "{error}");
    let message = error["message"].as_str().unwrap();
    assert!(message.contains("killed by signal 11"), "{message}");
    let hint = error["hint"].as_str().unwrap();
    assert!(
        hint.contains("the request may have caused the crash"),
        "{hint}"
    );
    for _ in 0..20 {
        predict(&gateway, b"[[1.0]]").expect_ok();
    }
    eventually("the crashed replica is replaced", || {
        let routes = get_deployment(&platform)["releases"][0]["ready"].as_u64()?;
        (routes == 2).then_some(())
    });

    for (version, body, ready_timeout, words) in [
        (2, PICKLE_BOMB, "None", "while loading"),
        (3, LEAKS, "None", "memory grows with each request"),
        (4, NEVER_READY, "3", "took too long to load"),
        (5, ZEROS, "None", "bytes has no method predict"),
    ] {
        train_script(&platform, version, &script(body, ready_timeout));
        let refused = platform.cli(&["deploy", "flowers", "--production"]);
        assert_ne!(refused.code, 0, "{refused:?}");
        assert!(refused.stderr.contains(words), "{refused:?}");
        let response = predict(&gateway, b"[[1.0]]").expect_ok();
        assert_eq!(response["version"], "1", "{response}");
    }

    // Path traversal in a model name is rejected.
    for name in ["../flowers", "flowers/../../etc", "..", "flowers%2f..%2f.."] {
        let refused = platform.cli(&["deploy", name]);
        assert_ne!(refused.code, 0, "{name}: {refused:?}");
        let path = format!("/v1/deployments/{name}");
        let reply = platform.http().send("GET", &path, None, b"").unwrap();
        assert!((400..500).contains(&reply.status), "{name}: {reply:?}");
    }
}

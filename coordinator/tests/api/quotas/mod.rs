//! Usage limits, and what a tenant administrator may do with a quota.

use crate::harness::Platform;
use platform_spec::Role::TenantAdmin;
use serde_json::{Value, json};

const QUOTA: &str = "/v1/quotas";
const LIMITS: &str = "/v1/quotas/limits";

/// Creates `company`, with `sales` and `research` below it and `nlp` below that. Returns the secrets of the platform's
/// administrator and of research's.
async fn start() -> (Platform, String, String) {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    for (name, parent) in [
        ("company", None),
        ("sales", Some("company")),
        ("research", Some("company")),
        ("nlp", Some("research")),
    ] {
        platform
            .json(
                "POST",
                "/v1/tenants",
                &admin,
                &json!({"name": name, "parent": parent}),
            )
            .await;
    }

    let lead = platform
        .caller("lead", "eve", "research", TenantAdmin)
        .await;
    (platform, admin, lead.secret)
}

fn request(tenant: &str, mut settings: Value) -> Value {
    settings["tenant"] = json!(tenant);
    settings["pool"] = json!("default");
    settings
}

#[tokio::test]
async fn tenant_admin_divides_only_what_their_tenant_has() {
    let (platform, admin, lead) = start().await;
    let gpus = |count: u64| json!({"gpu_milli": count * 1000});

    for (secret, path, tenant, settings, expected) in [
        (&lead, QUOTA, "nlp", gpus(0), "no quota"),
        (&admin, QUOTA, "company", gpus(16), ""),
        (&lead, QUOTA, "nlp", gpus(1), "no quota"),
        (&admin, QUOTA, "research", gpus(4), ""),
        (&lead, QUOTA, "nlp", gpus(4), ""),
        (&lead, QUOTA, "nlp", gpus(5), "does not fit"),
        (
            &lead,
            QUOTA,
            "nlp",
            json!({"gpu_milli": 1000, "model": "A100-80G"}),
            "no quota",
        ),
        (&lead, QUOTA, "nlp", json!({}), ""),
        (&lead, QUOTA, "research", gpus(5), "cannot change"),
        (&lead, QUOTA, "research", json!({}), "cannot change"),
        (&lead, QUOTA, "sales", gpus(0), "cannot change"),
        (
            &admin,
            LIMITS,
            "research",
            json!({"cpu_limit_milli": 8000}),
            "",
        ),
        (
            &lead,
            LIMITS,
            "research",
            json!({"per_user_gpu_milli": 2000, "user_fair_share": true}),
            "",
        ),
        (
            &lead,
            LIMITS,
            "research",
            json!({"per_user_gpu_milli": 3000}),
            "cannot raise",
        ),
        (
            &lead,
            LIMITS,
            "research",
            json!({"remove": ["cpus"]}),
            "cannot raise",
        ),
        (
            &lead,
            LIMITS,
            "nlp",
            json!({"per_user_gpu_milli": 1000}),
            "",
        ),
        (&lead, LIMITS, "nlp", json!({"remove": ["per_user"]}), ""),
        (
            &lead,
            LIMITS,
            "company",
            json!({"per_user_gpu_milli": 0}),
            "cannot change",
        ),
        (
            &admin,
            LIMITS,
            "nlp",
            json!({"cpu_limit_milli": u64::MAX}),
            "out of range",
        ),
        (
            &admin,
            LIMITS,
            "nlp",
            json!({"cpu_limit_milli": 1, "remove": ["cpus"]}),
            "both set and remove",
        ),
    ] {
        let body = request(tenant, settings);
        let (status, text) = platform
            .send("PUT", path, secret, body.to_string().into_bytes())
            .await;
        assert!(
            (status == 200) == expected.is_empty() && text.contains(expected),
            "{body}: {status} {text}"
        );
    }
    platform
        .json(
            "POST",
            "/v1/quotas/preview",
            &lead,
            &request("nlp", gpus(2)),
        )
        .await;
}

#[tokio::test]
async fn usage_limits_and_the_gpu_quota_change_independently() {
    let (platform, admin, _) = start().await;
    let put = async |platform: &Platform, path: &str, settings: Value| {
        let view = platform
            .json("PUT", path, &admin, &request("nlp", settings))
            .await;
        ["gpu_milli", "per_user_gpu_milli", "memory_limit_mib"].map(|field| view[field].as_u64())
    };

    assert_eq!(
        put(&platform, LIMITS, json!({"per_user_gpu_milli": 2})).await,
        [None, Some(2), None]
    );
    assert_eq!(
        put(
            &platform,
            LIMITS,
            json!({"per_user_gpu_milli": 9, "dry_run": true})
        )
        .await,
        [None, Some(9), None]
    );
    assert_eq!(
        put(&platform, QUOTA, json!({"gpu_milli": 4})).await,
        [Some(4), Some(2), None]
    );

    let platform = platform.restarted().await;
    assert_eq!(
        put(&platform, LIMITS, json!({"memory_limit_mib": 8})).await,
        [Some(4), Some(2), Some(8)]
    );
    assert_eq!(
        put(&platform, LIMITS, json!({"remove": ["per_user"]})).await,
        [Some(4), None, Some(8)]
    );
    assert_eq!(
        put(&platform, QUOTA, json!({})).await,
        [None, None, Some(8)]
    );
}

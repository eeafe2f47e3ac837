//! Whom a submission counts towards, what a limited token may do, and who sees personal budgets.

use crate::harness::{Caller, PRIVATE, Platform};
use platform_spec::{Role, RunId, Spender};
use serde_json::{Value, json};

/// Returns the new token's id and holder.
async fn create_token(
    platform: &Platform,
    creator: &Caller,
    user: &str,
    budget_micro: Option<u64>,
) -> (String, Caller) {
    let request =
        json!({"user": user, "tenant": "nlp", "role": "member", "budget_micro": budget_micro});
    request_token(platform, creator, &request).await
}

async fn request_token(platform: &Platform, creator: &Caller, request: &Value) -> (String, Caller) {
    let created = platform
        .json("POST", "/v1/tokens", &creator.secret, request)
        .await;
    let secret = created["secret"].as_str().unwrap().to_owned();
    let id = created["token"]["id"].as_str().unwrap().to_owned();
    (
        id,
        Caller {
            secret,
            role: Role::Member,
            ..*creator
        },
    )
}

fn spender(platform: &Platform, run: RunId) -> Spender {
    platform
        .coordinator
        .driver()
        .read(|state| state.runs()[&run].spec.spender.clone().unwrap())
}

#[tokio::test]
async fn service_counts_towards_its_creator_and_a_colleague_towards_themselves() {
    let platform = Platform::start().await;
    let ada = platform.owner_in_nlp().await;
    let lead = platform
        .caller("lead", "lead", "nlp", Role::TenantAdmin)
        .await;
    let (_, service) = create_token(&platform, &ada, "ci", None).await;
    let (_, nested) = create_token(&platform, &service, "ci-job", None).await;
    let (_, colleague) = create_token(&platform, &lead, "bo", None).await;

    for (caller, person) in [(service, "ada"), (nested, "ada"), (colleague, "bo")] {
        let (run, _) = platform.place(&caller).await;
        assert_eq!(spender(&platform, run).person.as_str(), person);
    }
}

#[tokio::test]
async fn everything_that_a_limited_token_submits_has_its_limits() {
    let platform = Platform::start().await;
    let ada = platform.owner_in_nlp().await;
    let request = json!({"user": "ada", "tenant": "nlp", "role": "member", "max_gpu_milli": 8000});
    let (id, limited) = request_token(&platform, &ada, &request).await;

    let (run, epoch) = platform.place(&limited).await;
    platform
        .place(&Caller {
            secret: platform.run_token(run, epoch),
            ..limited
        })
        .await;
    platform.create_resources(&limited).await;

    let expected = Some(Spender {
        person: "ada".parse().unwrap(),
        limited_tokens: vec![id],
    });
    platform.coordinator.driver().read(|state| {
        assert!(state.runs().values().any(|run| run.spec.serving.is_some()));
        let scheduled = state.schedules().map(|(_, schedule)| &schedule.spec);
        for spec in state.runs().values().map(|run| &*run.spec).chain(scheduled) {
            assert_eq!(spec.spender, expected, "{}", spec.name);
        }
    });
}

#[tokio::test]
async fn limited_token_cannot_spend_outside_its_limits() {
    let platform = Platform::start().await;
    let ada = platform.owner_in_nlp().await;
    platform.create_resources(&ada).await;
    let (id, limited) = create_token(&platform, &ada, "ada", Some(50)).await;

    let token = |budget: Option<u64>| json!({"user": "ada", "tenant": "nlp", "role": "member", "budget_micro": budget});
    for (method, path, body) in [
        ("POST", "/v1/tokens".to_owned(), token(None)),
        ("POST", "/v1/tokens".to_owned(), token(Some(50))),
        ("POST", format!("/v1/tokens/{id}/renew"), json!({})),
        ("POST", format!("/v1/schedules/{PRIVATE}/start"), json!({})),
        (
            "POST",
            "/v1/deployments/churn/scale".to_owned(),
            json!({"version": 1, "replicas": 3}),
        ),
        (
            "POST",
            "/v1/deployments".to_owned(),
            json!({"model": "churn", "production": true, "tags": {"team": PRIVATE}}),
        ),
        ("DELETE", format!("/v1/budgets/{id}"), json!({})),
    ] {
        let (status, text) = platform
            .send(method, &path, &limited.secret, body.to_string().into())
            .await;
        assert_eq!(status, 403, "{method} {path}: {text}");
    }
}

#[tokio::test]
async fn personal_budgets_are_private_and_keep_their_scope_for_older_clients() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    let ada = platform.owner_in_nlp().await;
    let (_, service) = create_token(&platform, &ada, "ci", Some(50)).await;

    for user in [Some("ada"), None] {
        let request = json!({"user": user, "amount_micro": 5, "period": "month", "warn_at_percent": 80, "stop": true});
        let budget = platform
            .json("PUT", "/v1/budgets/ada", &admin, &request)
            .await;
        assert_eq!([&budget["user"], &budget["user_tenant"]], ["ada", "nlp"]);
    }

    let lead = platform
        .caller("lead", "lead", "nlp", Role::TenantAdmin)
        .await;
    let colleague = platform
        .caller("colleague", "bo", "nlp", Role::Member)
        .await;
    let namesake = platform
        .caller("namesake", "ada", "vision", Role::Member)
        .await;
    for (caller, count) in [
        (ada, 2),
        (service, 2),
        (lead, 2),
        (colleague, 0),
        (namesake, 0),
    ] {
        let list = platform
            .json("GET", "/v1/budgets", &caller.secret, &Value::Null)
            .await;
        assert_eq!(
            list["budgets"].as_array().unwrap().len(),
            count,
            "{}",
            caller.name
        );
    }
}
